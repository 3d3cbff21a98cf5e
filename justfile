# The tasks of the project. ./run TASK works on a fresh machine; `just TASK` does once the tools are there.

set shell := ["bash", "-euo", "pipefail", "-c"]

cache := env("DRUID_DEV_CACHE", env("XDG_CACHE_HOME", env("HOME") / ".cache") / "druid-dev")
export PATH := cache / "bin:" + env("PATH")
export KUBECONFIG := env("DRUID_KUBECONFIG", env("DRUID_DEV_STATE", "/var/lib/druid-dev") / "admin.kubeconfig")

cluster := "e2e/cluster"
tools := cluster / "build.sh"
swift := "crates/snapstore/tests/stores/swift-server.sh"

# Always the whole workspace: a single package has other features, and its dependencies would be built again.
nextest := "cargo nextest run --workspace"
scenarios := nextest + " --run-ignored all"
unlimited := scenarios + " --profile unlimited --no-capture"

# The tests that `test` leaves to `test-slow`, so that CI ends well within its time limit.
export SLOW_TESTS := """
    binary(=changes) & test(rare_lives)
    | binary(=steward) & (
      test(large_database) | test(process::versions::) | test(membership::handover::)
      | test(volume_rollback::scale_out::) | test(volume_rollback::peer_scheme::)
      | test(a_new_configuration_reaches_members_that_never_served) | test(a_member_never_starts_on_another_scheme))
    | binary(=api_server) & (test(authority::) | test(crds::) | test(other_controllers::) | test(the_hook_applies_the_crds))"""

[private]
default:
    @just --list --unsorted

# A cluster with Druid and an etcd cluster with backups on it, and a short tour
demo:
    @e2e/demo.sh

# Style, lints, generated files, and the tests that need no server. Without root and Go
[group("tests")]
check:
    {{ tools }} cargo-nextest cargo-deny
    cargo fmt --all -- --check
    git ls-files -co --exclude-standard -- run .ci/run '*.sh' | xargs shellcheck
    cargo deny --locked check bans licenses sources
    if timeout 60 cargo deny fetch db; then cargo deny --locked check advisories; \
    else echo "skipped the advisories: their database can't be reached"; fi
    cargo clippy --workspace --all-targets --all-features -- -D warnings
    cargo test --workspace --doc --quiet
    cargo build --workspace --bins
    {{ nextest }} --profile check --lib --bins {{ prepend("--test=", "architecture crds docs install memory model releases snapstore usage") }}

# The tests of S3 on a second server. SeaweedFS isn't built from source
[private]
test-seaweedfs:
    if command -v weed || command -v micromamba; then \
      {{ cluster }}/stores.sh up seaweedfs && {{ scenarios }} --test stores seaweedfs::; \
    else echo "skipped the tests on SeaweedFS: install micromamba, or put its program weed on the PATH"; fi

# `check`, then tests with etcd, with API servers and stores, and the basic scenarios in the dev cluster. CI runs this
[group("tests")]
test: check build
    e2e/lint-chart.sh
    {{ tools }} actionlint
    actionlint
    DRUID_BBOLT_CHECK=1 {{ nextest }} --lib -E 'package(etcd-storage) & test(/^(bolt|full|schema|validate)::/)'
    {{ nextest }} --test changes -E "not ($SLOW_TESTS)"
    e2e/crowded.sh {{ nextest }} --test engine --test cli --test steward --test shaker --test cluster_shaker \
      -E "not ($SLOW_TESTS)" -- --skip process::drains::
    just up
    {{ cluster }}/stores.sh up gcs azurite
    {{ swift }} up
    e2e/crowded.sh {{ scenarios }} --test api_server --test cluster_api --test stores \
      -E "not ($SLOW_TESTS)" -- --skip seaweedfs:: --skip ceph::
    just test-seaweedfs
    just install
    {{ scenarios }} --test cluster
    e2e/uninstall.sh

# The slow tests of the programs that `test` runs. They need no dev cluster
[group("tests")]
test-slow: build
    {{ tools }} kubernetes kubectl helm
    {{ nextest }} --test changes -E "$SLOW_TESTS"
    e2e/crowded.sh {{ nextest }} --test steward -E "$SLOW_TESTS" -- --skip process::drains::
    e2e/crowded.sh {{ scenarios }} --test api_server -E "$SLOW_TESTS"

# `test-slow`, the shaker's first seeds, the long scenarios, and the basic ones on IPv6 and other versions of Kubernetes. Replaces the dev cluster
[group("tests")]
test-long: down
    DRUID_KUBERNETES=oldest just install one cluster
    just down power
    just test-slow
    {{ cluster }}/stores.sh up ceph
    {{ scenarios }} --test stores ceph::
    {{ cluster }}/stores.sh down ceph
    just shake 8 1 4 shake-cluster 4 1 4 robustness
    {{ tools }} cert-manager prometheus etcd-druid-objects patroni
    {{ cluster }}/images.sh etcd:3.4
    {{ unlimited }} --test steward process::drains::
    {{ scenarios }} --test long --test disruptive
    e2e/releases/build.sh
    {{ scenarios }} --test upgrades
    just down install
    e2e/helm.sh
    DRUID_IP_FAMILIES=IPv6 just down install one cluster
    DRUID_KUBERNETES=newest just down install one cluster
    just down

# Publish a release to a registry on loopback, verify and mirror it, and do the tutorial on it. Replaces the dev cluster
[group("tests")]
test-release profile="dev": down up
    e2e/published.sh {{ profile }}
    just down

# The tests of one program, or those with `filter` in their name. Those in the dev cluster need `install` first
[group("tests")]
one program *filter: build
    {{ scenarios }} --test {{ program }} {{ filter }}

# Scenarios that measure time, for a quiet machine. The longest, `soak` and `shake_controllers`, only run if you name them
[group("by hand")]
drill *filter: install
    {{ cluster }}/stores.sh up gcs
    {{ unlimited }} --test drills {{ filter }} -- \
      {{ if filter =~ "soak|shake_controllers" { "" } else { "--skip shake_controllers --skip soak::" } }} \
      {{ if env("ETCD_DRUID", "") == "" { "--skip takeover::" } else { "" } }}

# Compare restore plans, retention and start-ups with a model, in so many random lives. `model 1 17` repeats seed 17
[group("by hand")]
model lives="100000" seed=`date +%s`:
    MODEL_LIVES={{ lives }} MODEL_SEED={{ seed }} {{ unlimited }} --test model

# Let the real controllers answer random edits, tasks and faults in simulated time. `model-changes 1 17` prints seed 17
[group("by hand")]
model-changes lives="1000" seed=`date +%s` profile="dev":
    MODEL_LIVES={{ lives }} MODEL_SEED={{ seed }} {{ unlimited }} --cargo-profile {{ profile }} --test changes each_change

# Inject random faults under load, and check that no acknowledged write is lost. `shake 1 17` repeats seed 17
[group("by hand")]
shake runs="20" seed=`date +%s` parallel="4": build
    {{ tools }} kubernetes
    SHAKE_RUNS={{ runs }} SHAKE_SEED={{ seed }} SHAKE_PARALLEL={{ parallel }} {{ unlimited }} --test shaker

# Cut the power, fill the disk, or fail a call at each step that writes a volume or a Local store
[group("by hand")]
power *filter: build
    {{ tools }} syscall-gate
    {{ scenarios }} --profile unlimited --success-output immediate --test-threads 6 --test power {{ filter }}

# The shaker in the dev cluster: random edits, mistakes, tasks, kills and evictions. `shake-cluster 1 17` repeats seed 17
[group("by hand")]
shake-cluster runs="30" seed=`date +%s` parallel="4": install
    SHAKE_RUNS={{ runs }} SHAKE_SEED={{ seed }} SHAKE_PARALLEL={{ parallel }} {{ unlimited }} --test cluster_shaker

# etcd's robustness checker judges histories across Druid's procedures. `robustness 1 17` repeats seed 17
[group("by hand")]
robustness runs="6" seed="1" parallel="3": install
    {{ tools }} robustness
    ROBUSTNESS_RUNS={{ runs }} ROBUSTNESS_SEED={{ seed }} ROBUSTNESS_PARALLEL={{ parallel }} {{ unlimited }} --test robustness

# Test the random tests: they have to fail with each Druid that lacks a safeguard. The kinds are steward, cluster and model
[group("by hand")]
mutants kind *names:
    e2e/mutants/{{ if kind == "steward" { "" } else { kind + "/" } }}run.sh {{ names }}

# Fuzz the parsers for so many seconds each: bolt, wal, delta, names, manifest. `fuzz 60 wal` runs one of them
[group("by hand")]
fuzz seconds="600" *targets:
    crates/fuzz/run.sh {{ seconds }} {{ targets }}

# Restore, compaction and full snapshot beside etcd's own tools, with so much data; `0.1 release`: a tenth, all optimized
[group("by hand")]
bench-storage size="1" profile="dev":
    {{ tools }} etcd-3.6
    cargo bench --profile {{ profile }} --workspace --bench storage -- {{ size }}

# Seconds and failed writes of a snapshot, a defragmentation, a rollout, scaling and repairs, with so many MiB and optimized programs
[group("by hand")]
bench-planned-work mebibytes="200":
    cargo build --release --workspace --bins
    DRUID_PROGRAMS=release just install
    DATABASE_MIB={{ mebibytes }} {{ unlimited }} --test drills planned_work
    DATABASE_MIB={{ mebibytes }} {{ unlimited }} --test drills cluster::repairs

# Requests, CPU time and memory of the controllers for so many Etcds, built as for their images
[group("by hand")]
bench-operators etcds="200":
    {{ tools }} etcd-3.6 kubernetes
    cargo build --profile controllers --workspace \
      --bin etcd-controller --bin custodian --bin compaction-controller --bin opstask-controller
    DRUID_PROGRAMS=controllers cargo bench --profile dev --workspace --bench operators -- {{ etcds }}

# Tasks as on a machine that never built Druid: in a bare Debian root, with no more than Rust, Go and their download caches
[group("by hand")]
fresh *args:
    e2e/fresh.sh {{ args }}

# Build all programs, and what the tests on loopback run: each version of etcd, its Go client, and the checker of linearizability
[group("code")]
build:
    {{ tools }} cargo-nextest etcd-3.5 etcd-3.5.16 etcd-3.6 etcd-3.7 linearizable clients
    cargo build --workspace --bins

# The charts' packages, the images and the command lines, with SBOMs and checksums, in target/dist. `release dev` doesn't optimize
[group("code")]
release profile="":
    {{ tools }} helm cargo-sbom
    deploy/release.sh {{ profile }}

# Build a release for amd64 and arm64, sign it, and push it to a registry, such as registry.example.com/druid
[group("code")]
publish registry profile="":
    {{ tools }} helm cargo-sbom cosign oras
    deploy/publish.sh {{ quote(registry) }} {{ profile }}

# Format all code
[group("code")]
fmt:
    cargo fmt --all

# Write the files that come from the code: CRDs, and most of docs/reference
[group("code")]
generate:
    cargo run -q --bin crdgen
    cargo build -q --workspace --bins
    DRUID_GENERATE=1 cargo test -q --workspace --lib --test docs -- --test-threads 1 metrics reference

# Record the interface of a released commit and what it stores, for `check`
[group("code")]
record-release commit: install
    e2e/releases/record.sh {{ commit }}
    e2e/install.sh
    DRUID_RELEASE={{ commit }} {{ scenarios }} --test releases record_interface

# Start the dev cluster with the CRDs and two S3 servers, or what is missing of it
[group("dev cluster")]
up nodes="3":
    {{ cluster }}/up.sh {{ nodes }}
    {{ cluster }}/stores.sh up s3 other-s3
    kubectl apply --server-side --force-conflicts -f deploy/helm/druid/crds >/dev/null
    kubectl wait --for=condition=Established -f deploy/helm/druid/crds >/dev/null

# Install Druid in the dev cluster, or update it to the code as it is now
[group("dev cluster")]
install: build up
    {{ tools }} helm grpcurl
    {{ cluster }}/images.sh
    e2e/install.sh

# Stop the dev cluster and its stores, and remove all that they hold
[group("dev cluster")]
down:
    {{ swift }} down
    {{ cluster }}/down.sh
