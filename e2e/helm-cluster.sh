#!/bin/bash
# Check the life of a release of the chart etcd-cluster with Helm 3 and 4, and that the checks for Argo CD and Flux agree with
# Helm in each state. Druid must be installed in the dev cluster.
#
#   helm-cluster.sh [3|4]...    default: both
# shellcheck source=cluster/lib.sh
. "$(dirname "$0")/cluster/lib.sh"
cd "$HERE/../.."
(($#)) || set -- 3 4
"$HERE/build.sh" helm3 helm4 health-checks
"$HERE/programs.sh" druidctl
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
echo '{replicas: 1, quota: 128Mi, storageCapacity: 1Gi, resources: {requests: {cpu: 300m}},
  users: {app: {permissions: [{prefix: /app/, access: ReadWrite}]}}}' >"$work/values.yaml"
release=(shop deploy/helm/etcd-cluster --values "$work/values.yaml")

k() { kubectl --namespace "$namespace" "$@"; }
# A ServiceAccount, as of a GitOps tool, which gets a refusal where a person gets a warning.
h() { "helm$major" --namespace "$namespace" --kube-as-user "system:serviceaccount:$namespace:tool" "$@" >"$work/out" 2>&1; }
succeeds() { h "$@" || die "helm$major $*: $(cat "$work/out")"; }
etcdctl() { druidctl --namespace "$namespace" etcdctl shop-etcd -- "$@"; }
has_its_key() { [[ $(etcdctl get /app/key --print-value-only) == kept ]] || die "helm$major: the key is lost"; }
gets_no_volume() { k wait "etcd/$1" --for=jsonpath='{.status.reason}'=VolumeNotBound --timeout=2m >/dev/null; } # gets_no_volume ETCD

agree() { # agree ARGO_CD FLUX KINDS: what the checks have to say about the objects of these kinds
  k get "$3" -o json | jq --arg argo "$1" --arg flux "$2" '[.items[] | {name: "is live", object: ., expect: [$argo, $flux]}]' >"$work/cases"
  health-checks deploy/gitops "$work/cases" &>"$work/verdict"
}

within() { # within SECONDS COMMAND...
  local end=$((SECONDS + $1))
  until "${@:2}"; do
    ((SECONDS < end)) || die "helm$major: not in time: ${*:2}: $(cat "$work/verdict")"
    sleep 1
  done
}

deploys() { # deploys WHAT HELM_ARGUMENT...: Helm 3 doesn't wait for custom resources
  succeeds "${@:2}" --timeout 300s
  if [[ $major == 4 && " $* " =~ \ --(wait|atomic)\  ]]; then
    within 3 agree Healthy Current etcds # the custodian's report may be a moment behind
  fi
  within 300 agree Healthy Current etcds,etcdusers
  say "helm$major: $1"
}

does_not_work() { # does_not_work HELM_ARGUMENT...: only Helm 4 notices it
  if h "$@" --timeout 40s; then ((major == 3)); else ((major == 4)) && grep -q 'not ready' "$work/out"; fi ||
    die "helm$major $*: $(cat "$work/out")"
}

installs_at_once() { # installs_at_once WHAT FLAG...: either refused with the cause, or deployed for good
  if ! h install "${release[@]}" --dry-run=server; then
    grep -q 'is still being deleted' "$work/out" || die "helm$major: $(cat "$work/out")"
    k wait --for=delete etcd/shop-etcd --timeout=5m >/dev/null
  fi
  deploys "$1" install "${release[@]}" "${@:2}"
}

life() {
  does_not_work install "${release[@]}" --set storageClass=missing --atomic
  if ((major == 3)); then
    gets_no_volume shop-etcd
    succeeds uninstall shop
  fi
  installs_at_once "the retry of a failed atomic install" --atomic
  etcdctl put /app/key kept >/dev/null

  deploys "an upgrade" upgrade "${release[@]}" --set spec.annotations.round=second --wait
  deploys "a rollback" rollback shop 1 --wait
  local class
  class=$(k get pvc -o jsonpath='{.items[0].spec.storageClassName}')
  deploys "naming the class in use" upgrade "${release[@]}" --set "global.storageClass=$class"
  does_not_work upgrade "${release[@]}" --set image=localhost/missing:3.6.0 --wait
  within 120 agree Degraded Failed etcds
  deploys "the rollback of a failed upgrade" rollback shop --wait
  if ((major == 4)); then
    does_not_work upgrade "${release[@]}" --set image=localhost/missing:3.6.0 --atomic
    within 120 agree Healthy Current etcds,etcdusers
  fi

  deploys "a hibernation" upgrade "${release[@]}" --set replicas=0 --atomic
  k wait --for=delete pod/shop-etcd-0 --timeout=30s >/dev/null || die "helm$major: the hibernated cluster has a pod"
  deploys "a wake-up" upgrade "${release[@]}" --wait
  has_its_key
  succeeds uninstall shop
  installs_at_once "an install right after the uninstall"
  has_its_key
  deploys "a user without authentication" upgrade "${release[@]}" --set authentication=false --wait
  succeeds uninstall shop --wait

  release+=(--set name=other)
  does_not_work install "${release[@]}" --set storageClass=missing --wait
  gets_no_volume other # until the custodian has reported the volumes, the guard refuses another class
  within 120 agree Progressing InProgress etcds,etcdusers
  deploys "the correction of a failed install" upgrade "${release[@]}" --set "storageClass=$class" --wait
}

for major; do
  namespace=e2e-helm-$major-$$
  kubectl create namespace "$namespace" >/dev/null
  k create serviceaccount tool >/dev/null
  k create rolebinding tool --clusterrole=admin --serviceaccount="$namespace:tool" >/dev/null
  (life)
  kubectl delete namespace "$namespace" --wait=false >/dev/null
done
