# The tasks of the project. ./run TASK works on a fresh machine; `just TASK` does once the tools are there.

set shell := ["bash", "-euo", "pipefail", "-c"]

cache := env("DRUID_DEV_CACHE", env("XDG_CACHE_HOME", env("HOME") / ".cache") / "druid-dev")
export PATH := cache / "bin:" + env("PATH")
export KUBECONFIG := env("DRUID_KUBECONFIG", env("DRUID_DEV_STATE", "/var/lib/druid-dev") / "admin.kubeconfig")

cluster := "e2e/cluster"
basic_images := "druid etcd:3.6"

[private]
default:
    @just --list --unsorted

# --- everything -----------------------------------------------------------------

# Style, and all tests but those of `test-long`. CI also runs `lint`
test: style tools-ahead (tests-but "" "--no-run") build before-scenarios scenarios-and-checks uninstall

# The long scenarios in the dev cluster: changes under load, lost nodes, killed controllers, faults of tasks. CI runs them once its cache is filled
test-long *args: (lone-scenarios args) (shared-scenarios args) (scenarios-of "interruptions" "1" "e2e_" args)

[parallel]
[private]
style: fmt-check shellcheck

# Test programs that have nothing but the scenarios of `test-long`: only it compiles them
long_programs := "gate interruptions lost_node tasks undecodable"

# `cargo test` with unit tests and all other test programs but those of `long_programs` and `except`
[private]
tests-but except *args:
    programs=$(cargo metadata --no-deps --format-version 1 | jq -r --arg except "{{ long_programs }} {{ except }}" \
      '[.packages[].targets[] | select(.kind == ["test"]).name] - ($except | split(" ")) | "--test=" + .[]'); \
    cargo test --workspace --no-fail-fast --lib --bins $programs {{ args }}

[private]
test-program name threads="1" *args: (run-program "e2e/crowded.sh" name threads args)

# `threads`: for each processor, as a number or a fraction
[private]
run-program wrapper name threads *args:
    threads=$(($(nproc) * {{ threads }})); \
    RUST_TEST_THREADS=${RUST_TEST_THREADS:-$((threads ? threads : 1))} {{ wrapper }} cargo test --workspace --test {{ name }} -- {{ args }}

# `test-unit` and `test-cluster` in parts, for cargo runs one test program at a time. The last tests of each part mostly wait,
# so the other lane has the processors then
[parallel]
[private]
before-scenarios: rig-lane other-lane

# Their tests would begin last, and wait longest: they run beside the others
last_modules := "versions:: volume_rollback::scale_out::"

# The dev cluster only after the rig: Linux divides the processors by sessions, each daemon has its own, and all etcds of the rig
# together would get no more than one kubelet
[private]
rig-lane: (test-program "steward" "7 / 2" prepend("--skip=", last_modules)) cluster-ahead

# The engine's tests mostly compute, and come when the last ones of `cluster-ahead` mostly wait
[private]
other-lane: local-tests own-server-tests (test-program "engine")

[parallel]
[private]
local-tests: (test-program "steward" "1 / 2" last_modules) (test-program "cli") crate-tests shake-slice

[private]
crate-tests: (tests-but "steward cli engine stores") (test-program "stores") doc-tests

[parallel]
[private]
cluster-ahead: cluster-members cluster-others store-tests images-ahead

[private]
images-ahead: build (up "3") (images basic_images)

[private]
store-tests: (up "3") test-stores

# The scenarios begin with waiting for Druid
[parallel]
[private]
scenarios-and-checks: basic-scenarios generate-check deny helm-lint

[private]
doc-tests:
    cargo test --workspace --doc

# Builds what later steps need while scenarios wait. It fails where it is needed
[private]
tools-ahead:
    {{ cluster }}/build.sh etcd-3.5 etcd-3.5.16 etcd-3.6 etcd-3.7 linearizable
    nice -n 19 {{ cluster }}/build.sh cluster cargo-deny s3 gcs cert-manager </dev/null >/dev/null 2>&1 &

# A cluster with Druid and an etcd cluster with backups on it, and a short tour
demo: programs (up "3") (images basic_images) stores
    e2e/demo.sh

# A task as on a machine that never built Druid: in a bare Debian root, with no more than Rust, Go and their download caches
fresh *args:
    e2e/fresh.sh {{ args }}

# --- Rust -----------------------------------------------------------------------

# Build all programs and libraries
build:
    cargo build --workspace

# Build the programs, and put druidctl beside the other tools
programs:
    cargo build --workspace --bins
    {{ cluster }}/programs.sh druidctl

# Tests that need nothing but this machine and etcd's binaries; arguments go to the tests. Scenarios mostly wait
test-unit *args:
    {{ cluster }}/build.sh etcd-3.5 etcd-3.5.16 etcd-3.6 etcd-3.7 linearizable
    RUST_TEST_THREADS=${RUST_TEST_THREADS:-$(($(nproc) * 7 / 2))} \
      cargo test --workspace --no-fail-fast -- {{ args }}

# Tests of single crates against a real API server
[parallel]
test-cluster *args: (cluster-members args) (own-server-tests args) (cluster-others args)

[private]
cluster-members *args: build (up "3") (test-program "steward" "5 / 2" "--ignored cluster_" args)

# Each of these tests starts an API server
[parallel]
[private]
own-server-tests *args: (own-server "authority" args) (own-server "rollouts" args)

[private]
own-server program *args: build && (test-program program "3 / 2" "--ignored cluster_" args)
    {{ cluster }}/build.sh etcd-3.6 kube-apiserver kube-controller-manager

[private]
cluster-others *args: build (up "3") (tests-but "steward authority rollouts" "-- --ignored cluster_" args)

# Scenarios of `test-unit` with faults of volumes, peers and stores, again with EtcdMembers in a real API server
test-with-members *args=fault_scenarios: build up stores
    {{ cluster }}/build.sh etcd-3.5 etcd-3.5.16 etcd-3.6 etcd-3.7
    kubectl apply --server-side --force-conflicts -f deploy/helm/druid/crds
    RIG_ETCD_MEMBERS=1 RUST_TEST_THREADS=${RUST_TEST_THREADS:-$(($(nproc) * 3))} \
      cargo test --workspace --test steward -- --include-ignored --skip drill_ {{ args }}

fault_scenarios := append("::", "backups compaction_jobs damaged_data elections history_compaction identity key_counts partial_uploads " + \
    "peer_tls quorum raised_revision restores secondary_store shared_prefix slow_store volume_rollback")

# What all stores must do, on real servers: S3 and Google's; Azure's if there is npm, Swift if there are Python and apt
[parallel]
test-stores *args: (members-with-s3 args) (all-stores args)

[private]
members-with-s3 *args: build stores (test-program "steward" "3" "--ignored store_s3" args)

[private]
all-stores *args: stores
    #!/usr/bin/env bash
    set -euo pipefail
    servers=(gcs) tests=(store_s3 store_gcs)
    if command -v npm >/dev/null; then
      servers+=(azurite) tests+=(store_azure)
    else
      echo "no npm: the tests of Azure are left out" >&2
    fi
    {{ cluster }}/stores.sh up "${servers[@]}"
    if crates/snapstore/tests/stores/swift-server.sh up; then
      tests+=(store_swift)
    else
      echo "no Swift, which needs Python with venv, and apt: its tests are left out" >&2
    fi
    RUST_TEST_THREADS=${RUST_TEST_THREADS:-$(($(nproc) * 3))} just tests-but steward -- --ignored "${tests[@]}" {{ args }}

# Restore, compaction and full snapshot beside etcd's own tools, with so much data; `0.1 release`: a tenth, all optimized
bench-storage size="1" profile="dev":
    {{ cluster }}/build.sh etcd-3.6
    cargo bench --profile {{ profile }} --workspace --bench storage -- {{ size }}

# Requests, CPU time and memory of the controllers for so many Etcds, built as for their images
bench-operators etcds="200":
    {{ cluster }}/build.sh etcd-3.6 kube-apiserver kube-controller-manager
    cargo build --profile controllers --workspace \
      --bin etcd-controller --bin custodian --bin compaction-controller --bin opstask-controller
    DRUID_PROGRAMS=controllers cargo bench --profile dev --workspace --bench operators -- {{ etcds }}

# Scenarios that take minutes on a quiet machine: long outages, large databases, much load. `drill load` runs one of them
drill *names: build stores
    {{ cluster }}/build.sh etcd-3.5 etcd-3.6 etcd-3.7
    cargo test --workspace --test steward -- --ignored --nocapture --test-threads 1 {{ prepend("drill_", names) }}

# The same in the dev cluster: `changes` of an Etcd, `tasks` and `recoveries` while the controllers are killed; a `steady` one
drill-cluster name="": install (stores "gcs")
    DRUID_E2E_STRICT=1 cargo test --workspace --no-fail-fast --test interruptions --test scenarios --test tasks -- \
      --ignored --nocapture --test-threads 1 drill_{{ name }}

# Inject random faults under load, and check that no acknowledged write is lost. `shake 1 17` repeats seed 17
shake runs="20" seed=`date +%s` parallel="4": build
    {{ cluster }}/build.sh etcd-3.5 etcd-3.6 etcd-3.7 linearizable kube-apiserver
    SHAKE_RUNS={{ runs }} SHAKE_SEED={{ seed }} SHAKE_PARALLEL={{ parallel }} SHAKE_SECONDS=86400 \
      cargo test --workspace --test steward -- --ignored --nocapture --exact shaker::shaker

# The same with the seeds from 1 on, for five minutes: the last run begins after four
shake-slice: build
    {{ cluster }}/build.sh etcd-3.5 etcd-3.6 etcd-3.7 linearizable kube-apiserver
    SHAKE_SEED=1 SHAKE_PARALLEL=${SHAKE_PARALLEL:-$(nproc)} SHAKE_SECONDS=${SHAKE_SECONDS:-240} \
      cargo test --workspace --test steward -- --ignored --nocapture --exact shaker::shaker

# Test the shaker: it has to fail with each steward that lacks a safeguard. `shake-mutants deltas-wait` tries one of them
shake-mutants *names:
    {{ cluster }}/build.sh etcd-3.5 etcd-3.6 etcd-3.7 linearizable kube-apiserver
    e2e/mutants/run.sh {{ names }}

# Make random edits of an Etcd while its controllers are killed again and again. `shake-controllers 1 17` repeats seed 17
shake-controllers runs="20" seed=`date +%s`: install
    SHAKE_RUNS={{ runs }} SHAKE_SEED={{ seed }} \
      cargo test --workspace --test interruptions -- --ignored --nocapture --exact shaker::shake_controllers

# Scenarios with Druid in the cluster
e2e *args: (basic-scenarios args) uninstall (test-long args)

[private]
install images="": build (up "3") (images images) (stores "s3 other-s3")
    {{ cluster }}/build.sh cert-manager
    e2e/install.sh

# Programs that stop nodes, controllers or all of Druid
[private]
lone-scenarios *args: install
    cargo test --workspace --no-fail-fast \
      $(ls e2e/tests | sed 's/\.rs$//; /^scenarios$/d; /^tasks$/d; /^interruptions$/d; s/^/--test /') -- --ignored e2e_ {{ args }}

basic := "basic::e2e_ compaction::e2e_ control::e2e_ documented::e2e_ examples::e2e_ tasks::e2e_"
not_basic := "e2e_ " + prepend("--skip=", basic)

[private]
basic-scenarios *args: (install basic_images) (scenarios-of "scenarios" "3 / 2" basic args)

[private]
uninstall: (install basic_images)
    e2e/uninstall.sh

[parallel]
[private]
shared-scenarios *args: (scenarios-of "scenarios" "3 / 2" not_basic args) (scenarios-of "tasks" "1" "e2e_" args)

[private]
scenarios-of program threads *args: (run-program "" program threads "--ignored" args)

# Lints of all code, tests too
lint:
    cargo clippy --workspace --all-targets -- -D warnings

# Format all code
fmt:
    cargo fmt --all

# Is all code formatted?
fmt-check:
    cargo fmt --all -- --check

# Licences, sources and unwanted crates among the dependencies
deny:
    {{ cluster }}/build.sh cargo-deny
    cargo deny --locked check bans licenses sources

# Write the files that come from the code: CRDs, the API reference and the tables of metrics
generate:
    cargo run -q --bin crdgen
    DRUID_GENERATE=1 cargo test -q --workspace --lib -- --test-threads 1 metrics

# Are the generated files up to date?
generate-check:
    cargo run -q --bin crdgen -- --check

# --- the dev cluster ------------------------------------------------------------

# Start the dev cluster, or what is missing of it, with up to nine nodes
up *nodes:
    {{ cluster }}/up.sh {{ nodes }}

# Stop the dev cluster and its stores, and remove all that they hold
down:
    crates/snapstore/tests/stores/swift-server.sh down
    {{ cluster }}/down.sh

# Bring the images of Druid and etcd to the cluster
images *names:
    {{ cluster }}/images.sh {{ names }}

# Start object stores: s3, other-s3, gcs, azurite
stores *names="s3":
    {{ cluster }}/stores.sh up {{ names }}

# Prove that the dev cluster works, with a plain etcd
cluster-smoke: up
    {{ cluster }}/smoke.sh

# --- other checks ---------------------------------------------------------------

# Lint the scripts
shellcheck:
    git ls-files -co --exclude-standard -- run '.ci/run' '*.sh' | xargs shellcheck

# Lint the helm chart
helm-lint:
    {{ cluster }}/build.sh cluster
    helm lint --strict deploy/helm/druid
    for off in etcd-controller custodian compaction-controller opstask-controller; do \
      helm template druid deploy/helm/druid --kube-version 1.36 --set controllers.$off.enabled=false | { ! grep -qE "name: (druid-)?$off\$"; }; \
    done
