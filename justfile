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

# Most scenarios wait for etcd or Kubernetes, so each core takes several.
export NEXTEST_TEST_THREADS := env("NEXTEST_TEST_THREADS", shell("echo $((4 * $1))", num_cpus()))

# The stages of `test` and `test-long`, in their order. `run` and the workflow read these two lines.
test_stages := "lint unit charts changes loopback api-servers stores cluster"
long_stages := "oldest-kubernetes power test-slow other-stores shakers drains long:1/3 long:2/3 long:3/3 disruptive upgrades standalone guides helm ipv6 newest-kubernetes"

# The test programs that other recipes run. `unit` runs all the rest, so a new program runs unless it is added here.
not_unit := "api_server|changes|cli|cluster|cluster_api|cluster_shaker|disruptive|drills|engine|long|power|robustness|shaker|steward|stores|twin|upgrades"

# The tests that `test` leaves to `test-slow`, so that CI ends well within its time limit.
export SLOW_TESTS := """
    binary(=changes) & test(rare_lives)
    | binary(=steward) & (
      test(large_database) | test(process::versions::) | test(membership::handover::)
      | test(volume_rollback::scale_out::) | test(volume_rollback::peer_scheme::)
      | test(a_new_configuration_reaches_members_that_never_served) | test(a_member_never_starts_on_another_scheme))
    | binary(=api_server) & (test(authority::) | test(objects::undelete::with_) | test(crds::) | test(other_controllers::) | test(the_hook_applies_the_crds))"""

[private]
default:
    @just --list --unsorted

# A cluster with Druid and an etcd cluster with backups on it, and a short tour
demo:
    @e2e/demo.sh

# Build the images, and install Druid in the cluster of your kubeconfig: `deploy` loads them into the nodes, `deploy REGISTRY` pushes them
deploy to="nodes" profile="":
    DRUID_KUBECONFIG={{ quote(env("DRUID_KUBECONFIG", env("KUBECONFIG", env("HOME") / ".kube/config"))) }} \
      deploy/install.sh {{ quote(to) }} {{ profile }}

# The stages `lint` and `unit`. Without root and Go
[group("tests")]
check: (stages "lint unit")

# Lints, tests with etcd, with API servers and stores, and the basic scenarios in the dev cluster. CI runs this
[group("tests")]
test: (stages test_stages)

# The slow tests, the shakers' first seeds, the long scenarios, upgrades, IPv6 and other versions of Kubernetes. Replaces the dev cluster
[group("tests")]
test-long: down (stages long_stages)
    just down

# Run these stages, except those that have passed with the same inputs. A stage that is called by its name alone always runs
[group("tests")]
stages +names:
    @e2e/stages.sh {{ names }}

# Publish a release to a registry on loopback, verify and mirror it, and do the tutorial on it. Replaces the dev cluster
[group("tests")]
test-release profile="dev": down up
    e2e/published.sh {{ profile }}
    just down

# The tests of one program, or those with `filter` in their name. Those in the dev cluster need `install` first
[group("tests")]
one program *filter: build
    {{ scenarios }} --test {{ program }} {{ filter }}

# The metadata of a stage lists what it reads, beside its test programs: see e2e/stages.sh.

# Style, lints, licenses and advisories
[group("stages of test"), metadata(".", ":!*.md")]
lint:
    {{ tools }} cargo-deny
    cargo fmt --all -- --check
    git ls-files -co --exclude-standard -- run .ci/run '*.sh' | xargs shellcheck
    cargo deny --locked check bans licenses sources
    if timeout 60 cargo deny fetch db; then cargo deny --locked check advisories; \
    else echo "skipped the advisories: their database can't be reached"; fi
    cargo clippy --workspace --all-targets --all-features -- -D warnings

# The tests that need no server, also those of the manual and of generated files
[group("stages of test"), metadata(".")]
unit:
    {{ tools }} cargo-nextest
    cargo build --workspace --bins
    {{ scenarios }} --profile check --lib -E 'not (test(=record_interface) | test(on_a_small_volume))' \
      $(cargo metadata --format-version 1 --no-deps | jq -r '.packages[].targets[] | select(.kind == ["test"]) | "--test=" + .name' \
        | grep -vxE -- '--test=({{ not_unit }})')

# The charts with their alerts and health checks, and the workflows
[group("stages of test"), metadata("deploy", "docs/runbooks", "e2e/monitoring", "e2e/lint-*.sh", ".github")]
charts:
    e2e/lint-chart.sh
    {{ tools }} actionlint
    actionlint

# The real controllers answer random edits, tasks and faults in simulated time
[group("stages of test"), metadata("e2e/tests/changes")]
changes:
    {{ tools }} cargo-nextest
    {{ nextest }} --test changes -E "not ($SLOW_TESTS)"

# The engine, the command line and the stewards, with real etcds on loopback
[group("stages of test"), metadata("bin/etcd-steward", "bin/etcd-launcher", "crates/etcd-storage", "crates/etcd-steward", "docs/reference/damage.md")]
loopback: build
    {{ tools }} grpcurl
    DRUID_BBOLT_CHECK=1 {{ nextest }} --lib -E 'package(etcd-storage) & test(/^(bolt|full|schema|validate)::/) | test(on_a_small_volume)'
    e2e/crowded.sh {{ nextest }} --test engine --test cli --test steward --test shaker --test cluster_shaker \
      -E "not ($SLOW_TESTS)" -- --skip process::drains::

# The controllers, the charts, the CRDs and the undelete, with real API servers
[group("stages of test"), metadata("bin/*", "deploy/helm", "examples", "e2e/tests/twin/chart")]
api-servers: build up
    {{ tools }} helm helm3 helm4
    e2e/crowded.sh {{ scenarios }} --test api_server --test cluster_api --test twin -E "not ($SLOW_TESTS)"

# Servers of S3, Google Cloud Storage, Azure Blob Storage and Swift
[group("stages of test"), metadata("bin/etcd-steward", "bin/etcd-launcher", "crates/etcd-storage/tests/fixtures", "crates/snapstore/tests")]
stores: build
    {{ cluster }}/stores.sh up s3 other-s3 gcs azurite
    {{ swift }} up
    e2e/crowded.sh {{ scenarios }} --test stores -- --skip seaweedfs:: --skip ceph::

# The basic scenarios in the dev cluster
[group("stages of test"), metadata("bin/*", "deploy/helm", "examples", "e2e/install.sh", "e2e/uninstall.sh")]
cluster: install
    {{ scenarios }} --test cluster
    e2e/uninstall.sh

# The basic scenarios on the oldest supported Kubernetes
[group("stages of test-long"), metadata("bin/*", "deploy/helm", "examples", "e2e/install.sh")]
oldest-kubernetes: (in-new-cluster "DRUID_KUBERNETES=oldest")

# The basic scenarios on the newest supported Kubernetes
[group("stages of test-long"), metadata("bin/*", "deploy/helm", "examples", "e2e/install.sh")]
newest-kubernetes: (in-new-cluster "DRUID_KUBERNETES=newest")

# The basic scenarios in a cluster with IPv6 alone
[group("stages of test-long"), metadata("bin/*", "deploy/helm", "examples", "e2e/install.sh")]
ipv6: (in-new-cluster "DRUID_IP_FAMILIES=IPv6")

# The cluster is removed after a failure too, or the next stage would run in it.
[private]
in-new-cluster setting:
    just down
    trap 'just down' EXIT; export {{ setting }}; just install; {{ scenarios }} --test cluster

# Cut the power, fill the disk, or fail a call at each step that writes a volume or a Local store
[group("stages of test-long"), metadata("bin/etcd-steward", "bin/etcd-launcher", "crates/etcd-storage/tests/fixtures")]
power *filter: build
    {{ tools }} syscall-gate
    {{ scenarios }} --profile unlimited --success-output immediate --test-threads $((3 * {{ num_cpus() }})) --test power {{ filter }}

# The slow tests of the programs that `test` runs. They need no dev cluster
[group("stages of test-long"), metadata("bin/*", "deploy/helm", "examples", "crates/etcd-storage/tests/fixtures")]
test-slow: build
    {{ tools }} kubernetes kubectl helm
    {{ nextest }} --test changes -E "$SLOW_TESTS"
    e2e/crowded.sh {{ nextest }} --test steward -E "$SLOW_TESTS" -- --skip process::drains::
    e2e/crowded.sh {{ scenarios }} --test api_server -E "$SLOW_TESTS"

# The tests of S3 again, on SeaweedFS and Ceph
[group("stages of test-long"), metadata("bin/etcd-steward", "bin/etcd-launcher", "crates/etcd-storage/tests/fixtures")]
other-stores: build
    trap '{{ cluster }}/stores.sh down seaweedfs ceph' EXIT; \
      {{ cluster }}/stores.sh up seaweedfs ceph; {{ scenarios }} --test stores seaweedfs:: ceph::

# The first seeds of the shakers, and of etcd's robustness checker
[group("stages of test-long"), metadata("bin/*", "deploy/helm", "examples", "e2e/install.sh", "crates/etcd-storage/tests/fixtures")]
shakers: (shake "8" "1" "4") (shake-cluster "4" "1" "4") (shake-advice "4" "1" "4") robustness

# Drains under clients, one at a time: they count the requests that time out
[group("stages of test-long"), metadata("bin/etcd-steward", "bin/etcd-launcher", "e2e/tests/steward/process")]
drains: build
    {{ unlimited }} --test steward process::drains::

# The scenarios that take minutes in the dev cluster, or a part of them: `long 2/3`
[group("stages of test-long"), metadata("bin/*", "deploy/helm", "examples", "e2e/install.sh", "docs/runbooks")]
long part="1/1": install
    {{ tools }} cert-manager prometheus etcd-druid-objects patroni
    {{ cluster }}/images.sh etcd:3.4
    {{ scenarios }} --test long --partition count:{{ part }}

# The scenarios that stop nodes, or change the CRDs or the installation
[group("stages of test-long"), metadata("bin/*", "deploy/helm", "examples", "e2e/install.sh")]
disruptive: install
    {{ scenarios }} --test disruptive

# Upgrades from each release, under writers
[group("stages of test-long"), metadata("bin/*", "deploy/helm", "examples", "e2e/install.sh", "e2e/releases")]
upgrades: install
    e2e/releases/build.sh
    {{ scenarios }} --test upgrades

# The guide to the steward alone: on a laptop, with a control plane as kubeadm lays it out, and its manifest in the dev cluster
[group("stages of test-long"), metadata("bin/*", "deploy/standalone", "docs/usage/standalone.md", "docs/usage/objects.md", "e2e/standalone.sh", "e2e/pages.sh")]
standalone: install
    e2e/standalone.sh

# The guides to production, to an undelete, and to the loss of the Kubernetes cluster. Replaces the dev cluster
[group("stages of test-long"), metadata("bin/*", "deploy/helm", "docs/usage/production.md", "docs/usage/lost-cluster.md", "docs/usage/objects.md", "e2e/guides.sh", "e2e/pages.sh")]
guides: install
    e2e/guides.sh

# Installs, upgrades and rollbacks with Helm 3 and 4. Replaces the dev cluster
[group("stages of test-long"), metadata("bin/*", "deploy/helm", "e2e/install.sh", "e2e/releases", "e2e/helm*.sh", "deploy/gitops")]
helm:
    just down install
    e2e/helm.sh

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
    MODEL_LIVES={{ lives }} MODEL_SEED={{ seed }} {{ unlimited }} --no-fail-fast --test model

# Let the real controllers answer random edits, tasks and faults in simulated time. `model-changes 1 17` prints seed 17
[group("by hand")]
model-changes lives="1000" seed=`date +%s` profile="dev":
    MODEL_LIVES={{ lives }} MODEL_SEED={{ seed }} {{ unlimited }} --cargo-profile {{ profile }} --test changes each_change

# Inject random faults under load, and check that no acknowledged write is lost. `shake 1 17` repeats seed 17
[group("by hand")]
shake runs="20" seed=`date +%s` parallel="4": build
    {{ tools }} kubernetes
    SHAKE_RUNS={{ runs }} SHAKE_SEED={{ seed }} SHAKE_PARALLEL={{ parallel }} {{ unlimited }} --test shaker

# The shaker in the dev cluster: random edits, mistakes, tasks, kills and evictions. `shake-cluster 1 17` repeats seed 17
[group("by hand")]
shake-cluster runs="30" seed=`date +%s` parallel="4": install
    SHAKE_RUNS={{ runs }} SHAKE_SEED={{ seed }} SHAKE_PARALLEL={{ parallel }} {{ unlimited }} --test cluster_shaker -E 'test(=cluster_shaker)'

# Cause random incidents in the dev cluster, and paste the command that the status offers. `shake-advice 1 17` repeats seed 17
[group("by hand")]
shake-advice runs="30" seed=`date +%s` parallel="4": install
    SHAKE_RUNS={{ runs }} SHAKE_SEED={{ seed }} SHAKE_PARALLEL={{ parallel }} {{ unlimited }} --test cluster_shaker -E 'test(=advice_shaker)'

# etcd's robustness checker judges histories across Druid's procedures. `robustness 1 17` repeats seed 17
[group("by hand")]
robustness runs="6" seed="1" parallel="3": install
    {{ tools }} robustness
    ROBUSTNESS_RUNS={{ runs }} ROBUSTNESS_SEED={{ seed }} ROBUSTNESS_PARALLEL={{ parallel }} {{ unlimited }} --test robustness

# Undelete an application after a random accident, and compare it with its twin. `twin 1 17` repeats seed 17
[group("by hand")]
twin lives="28" seed=`date +%s` parallel="3": build
    {{ tools }} kubernetes kubectl helm
    TWIN_LIVES={{ lives }} TWIN_SEED={{ seed }} TWIN_PARALLEL={{ parallel }} e2e/crowded.sh {{ unlimited }} --test twin

# Test the random tests: they have to fail with each Druid that lacks a safeguard. The kinds are steward, cluster and model
[group("by hand")]
mutants kind *names:
    e2e/mutants/{{ if kind == "steward" { "" } else { kind + "/" } }}run.sh {{ names }}

# Fuzz the parsers for so many seconds each: bolt, wal, delta, index, frames, names, manifest. `fuzz 60 wal` runs one of them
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

# Tasks as on a machine that never built Druid: in a bare Debian root with Rust and Go, by sudo, and behind a firewall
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

# Write the table by which Kubernetes' objects are decoded, for the version in e2e/cluster/tools/go.mod
[group("code")]
generate-kubernetes-types:
    table=$(go -C {{ cluster }}/tools run ./kube-types) && echo "$table" >crates/kube-objects/src/types.json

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
