#!/bin/bash
# Check that Helm 3 and 4 install, upgrade and go back, what becomes of the CRDs, and the life of a cluster's release. It deletes Druid's CRDs, and so needs the dev
# cluster alone, without Etcds. Druid must be installed, and is installed afterwards.
#
#   helm.sh [3|4]...    default: both
# shellcheck source=cluster/lib.sh
. "$(dirname "$0")/cluster/lib.sh"
cd "$HERE/../.."
(($#)) || set -- 3 4
"$HERE/build.sh" helm3 helm4
[[ ! $(kubectl get etcd --all-namespaces -o name) ]] || die "the cluster has Etcds, which would be deleted with their CRD"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The chart and the programs of the last release.
released=5029aa7d
"$HERE/../releases/install.sh" $released --back
today=(deploy/helm/druid --values "$HERE/values.yaml")
earlier=("$CACHE/releases/$released/src/deploy/helm/druid" --values "$HERE/values.yaml" --set "image.registry=$REGISTRY/released,image.tag=$released")
version=$(sed -n 's/^version: //p' deploy/helm/druid/Chart.yaml)

h() { "helm$major" --namespace druid-system "$@" >"$work/out" 2>&1; }
succeeds() { h "$@" --wait --timeout 180s || die "helm$major $*: $(cat "$work/out")"; }
uninstall() { "helm$major" --namespace druid-system uninstall --ignore-not-found --wait druid platform >/dev/null; }
empty_cluster() { uninstall && kubectl delete --ignore-not-found -f deploy/helm/druid/crds >/dev/null; }

has_todays_crds() { # has_todays_crds WHEN
  local versions
  versions=$(kubectl get -f deploy/helm/druid/crds -o json | jq -r '[.items[].metadata.annotations."druid.gardener.cloud/version"] | unique[]')
  [[ $versions == "$version" ]] || die "helm$major, $1: the CRDs are of $versions"
  kubectl diff --server-side --force-conflicts -f deploy/helm/druid/crds >"$work/diff" || die "helm$major, $1: $(head -40 "$work/diff")"
  say "helm$major: $1"
}

upgrades_and_goes_back() {
  empty_cluster
  succeeds install druid "${earlier[@]}"
  succeeds upgrade druid "${today[@]}"
  has_todays_crds "an upgrade from the last release"
  succeeds rollback druid 1
  has_todays_crds "a rollback"
  succeeds upgrade druid "${today[@]}"
  succeeds upgrade druid "${earlier[@]}"
  has_todays_crds "going back with the earlier chart"
}

keeps_later_crds() {
  empty_cluster
  succeeds install druid "${today[@]}"
  has_todays_crds "an install without flags"
  uninstall
  h install druid "${earlier[@]}" || grep -q 'conflict' "$work/out" || die "helm$major: $(cat "$work/out")"
  has_todays_crds "an install of the earlier chart without flags"
  uninstall
  succeeds install druid "${earlier[@]}" --skip-crds
  has_todays_crds "an install of the earlier chart with --skip-crds"
}

adopts_crds() {
  empty_cluster
  kubectl create -f "${earlier[0]}/crds" >/dev/null
  succeeds install druid "${today[@]}" --skip-crds
  has_todays_crds "an install beside CRDs of somebody else"
}

becomes_a_dependency() {
  local parent=$work/platform-$major
  empty_cluster
  mkdir -p "$parent"/{charts,templates}
  echo '{apiVersion: v2, name: platform, version: 1.0.0}' >"$parent/Chart.yaml"
  echo '{apiVersion: v1, kind: ConfigMap, metadata: {name: platform}}' >"$parent/templates/own.yaml"
  succeeds install platform "$parent"
  cp -r deploy/helm/druid "$parent/charts"
  echo "{apiVersion: v2, name: platform, version: 1.1.0, dependencies: [{name: druid, version: $version}]}" >"$parent/Chart.yaml"
  { echo druid: && sed 's/^/  /' "$HERE/values.yaml"; } >"$parent/values.yaml"
  succeeds upgrade platform "$parent"
  has_todays_crds "a dependency that is added later"
  succeeds rollback platform 1
  has_todays_crds "a rollback that removes the dependency"

  empty_cluster
  echo '{apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: platform}, value: 1}' >"$parent/templates/own.yaml"
  succeeds install platform "$parent" --set druid.priorityClassName=platform
  has_todays_crds "a dependency whose pods need an object of the parent"
}

for major; do
  upgrades_and_goes_back
  keeps_later_crds
  adopts_crds
  becomes_a_dependency
done
uninstall
e2e/install.sh >/dev/null
e2e/helm-cluster.sh "$@"
echo "helm.sh: ok"
