#!/bin/bash
# Follow the guides to production, to the loss of the Kubernetes cluster, and to an undelete, block by block. Needs `just install`.
#
#   guides.sh [undelete|lost-cluster]...    default: both. The second begins with the guide to production, and replaces the dev cluster
#
# The variables of this script are read by the guides' blocks.
# shellcheck disable=SC2034
# shellcheck source=cluster/lib.sh
. "$(dirname "$0")/cluster/lib.sh"
# shellcheck source=pages.sh
. "$HERE/../pages.sh"
need_root
CHECKOUT=$(realpath "$HERE/../..")
PATH=$(program_folder):$PATH

define_monitoring() { # define_monitoring KIND: a CRD of the Prometheus Operator, without its schema
  kubectl apply -f - <<YAML
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: ${1,,}s.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  names: {kind: $1, plural: ${1,,}s}
  scope: Namespaced
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
YAML
  kubectl wait --for condition=Established "crd/${1,,}s.monitoring.coreos.com"
}

# The name in etcd's certificate only resolves in pods, so this client can't check it.
application_reads() { # application_reads NAMESPACE: with the Secret of the EtcdUser
  local name address
  address=$(kubectl -n "$1" get service main-client -o jsonpath='{.spec.clusterIP}')
  for name in username password tls.crt tls.key; do
    kubectl -n "$1" get secret stock-etcd-user -o json | jq -j ".data[\"$name\"] | @base64d" >$name
  done
  etcdctl --endpoints "https://$address:2379" --insecure-skip-tls-verify --cert tls.crt --key tls.key --user "$(<username):$(<password)" \
    --dial-timeout 30s --command-timeout 30s get /stock/apples | grep -x 12
}

go_to_production() {
  local PAGE=production kind first=$STATE/stores/s3 second=$STATE/stores/other-s3
  local endpoint bucket=backups credentials=$first/secret second_endpoint second_bucket=backups second_credentials=$second/secret
  endpoint=$(<"$first/endpoint") second_endpoint=$(<"$second/endpoint")
  follow age-keygen
  follow 'cat > main.yaml'
  follow 'apply -f main.yaml'
  shows 'apply -f main.yaml'
  follow 'backups prove'
  shows 'backups prove'
  follow '.data.endpoints'
  shows '.data.endpoints'
  application_reads prod
  for kind in PodMonitor PrometheusRule; do define_monitoring $kind; done
  follow 'helm upgrade' "s|deploy/helm|$CHECKOUT/&|"
  kubectl get prometheusrules -A -o yaml | grep 'alert: EtcdUnavailable'
  follow main-kit.json
  [[ $(block main-kit.json) == "$(PAGE=lost-cluster block main-kit.json)" ]] || die "the guides save different kits"
  retry 120 druidctl status prod/main
}

bring_back() { # bring_back NAMESPACE KIT TEXT: with the new kit of the block that has this text
  follow ns=prod "s/ns=prod/ns=$1/; s/main-kit.json/$2/"
  follow "$3"
  follow 'apply -f'
  shows 'apply -f'
  restored_until=$(grep -oE '[0-9-]{10}T[0-9:]{8}Z' "$PRINTED")
  follow 'get /stock/'
  shows 'get /stock/'
  application_reads "$1"
}

second_store_has() { # second_store_has KEY
  AWS_APPLICATION_CREDENTIALS=$STATE/stores/other-s3/secret etcd-steward keys get "$1" --encryption-keys 2027-01 --signatures Ignore \
    --store-provider S3 --store-container backups --store-prefix prod/main --store-endpoint "$(<"$STATE/stores/other-s3/endpoint")" --allow-http
}

# Only the stores' objects and credentials outlive the cluster.
replace_cluster() {
  cp -a "$STATE/stores" stores
  just --justfile "$CHECKOUT/justfile" down
  "$HERE/up.sh" 3
  rm -rf "$STATE/stores" && mv stores "$STATE/stores"
  just --justfile "$CHECKOUT/justfile" install
}

lost-cluster() {
  local PAGE=lost-cluster restored_until ns new_kit
  # The guide's prefix has to be free.
  "$HERE/stores.sh" down s3 other-s3
  "$HERE/stores.sh" up s3 other-s3
  go_to_production
  druidctl etcdctl prod/main -- user add own:secret

  say "a rehearsal, in which the old cluster is alive"
  bring_back rehearsal main-kit.json '{store: .backup.store}'
  druidctl etcdctl prod/main -- put /stock/pears 7
  druidctl status prod/main
  follow 'druidctl hibernate' <<<y
  follow 'keys log'
  shows 'keys log'
  follow 'delete namespace rehearsal'
  druidctl wake prod/main
  druidctl etcdctl prod/main -- put /stock/plums 3
  druidctl snapshot prod/main --wait
  second_store_has /stock/pears

  say "the loss"
  replace_cluster
  mkdir kit && mv main-kit.json kit && cd kit
  bring_back prod main-kit.json '{store: .backup.store}'
  grep -q plums "$PRINTED" || die "the newest key is missing"
  druidctl etcdctl prod/main -- user list | grep -x own
  druidctl etcdctl prod/main -- put /stock/figs 5
  druidctl snapshot prod/main --wait
  kubectl delete namespace prod

  say "a second loss"
  bring_back prod "$new_kit" '{store: .backup.store}'
  grep -q figs "$PRINTED" || die "the key from between the losses is missing"
  kubectl delete namespace prod

  say "the loss of the first bucket too"
  "$HERE/stores.sh" down s3
  bring_back prod main-kit.json '{store: .backup.secondary.store}'
  grep -q pears "$PRINTED" || die "the second store's newest key is missing"
  kubectl delete namespace prod
  "$HERE/stores.sh" up s3
}

# A control plane without nodes, whose data is in the Etcd shoot/main.
start_shoot() {
  local store=$STATE/stores/s3
  kubectl create namespace shoot && kubectl -n shoot create secret generic s3 --from-file "$store/secret"
  kubectl -n shoot apply -f - <<YAML
apiVersion: druid.gardener.cloud/v1alpha1
kind: Etcd
metadata: {name: main}
spec:
  replicas: 1
  networkPolicy: {enabled: false}
  backup:
    store: {provider: S3, container: backups, prefix: shoot-$RANDOM, endpointOverride: "$(<"$store/endpoint")", secretRef: {name: s3}}
YAML
  kubectl -n shoot wait etcd/main --for condition=BackupReady --timeout 5m
  openssl genrsa -out accounts.key 2048 && echo admin,admin,admin,system:masters >tokens.csv
  kube-apiserver --etcd-servers "http://$(kubectl -n shoot get service main-client -o jsonpath='{.spec.clusterIP}'):2379" \
    --bind-address 127.0.0.1 --secure-port 26443 --advertise-address "$HOST_IP" --cert-dir certificates --token-auth-file tokens.csv \
    --service-account-issuer https://kubernetes.default.svc --service-cluster-ip-range 10.97.0.0/16 \
    --service-account-key-file accounts.key --service-account-signing-key-file accounts.key &>apiserver.log &
  in_shoot kubectl config set-cluster c --server https://127.0.0.1:26443 --insecure-skip-tls-verify
  in_shoot kubectl config set-credentials u --token admin
  in_shoot kubectl config set-context other --cluster c --user u && in_shoot kubectl config use-context other
  retry 180 in_shoot kubectl get --raw /readyz
  "${CONTROLLER_MANAGER[@]}" --kubeconfig shoot.kubeconfig --secure-port 0 --service-account-private-key-file accounts.key &>controller-manager.log &
}

in_shoot() { KUBECONFIG=$PWD/shoot.kubeconfig "$@"; }
uids() { in_shoot kubectl -n shop get "$1" -o jsonpath='{.items[*].metadata.uid}'; }
has_pod() { [[ $(uids pods) ]]; }
claim_is_bound() { in_shoot kubectl -n shop get pvc data | grep -q Bound; }
deletion_is_stored() { objects log --in shop --deleted | grep -E 'delete +Namespace'; }

undelete() {
  local PAGE=objects before
  trap 'jobs -p | xargs -r kill; kubectl delete namespace shoot --wait=false' EXIT
  start_shoot
  eval "$(block shoot/main)"
  in_shoot kubectl create namespace shop && in_shoot kubectl -n shop create deployment web --image web
  retry 90 has_pod
  before=$(uids deployments,replicasets)
  in_shoot kubectl delete namespace shop
  retry 90 deletion_is_stored
  follow 'objects log'
  shows 'objects log'
  follow 'restore namespace' <<<y
  retry 90 has_pod
  [[ $(uids deployments,replicasets) == "$before" ]] || die "the objects have other UIDs"
  rescue_a_claim
  undo_a_change
}

rescue_a_claim() {
  in_shoot kubectl -n shop apply -f - <<YAML
{apiVersion: v1, kind: PersistentVolume, metadata: {name: volume}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /none}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
---
{apiVersion: v1, kind: Node, metadata: {name: node}}
---
apiVersion: v1
kind: Pod
metadata: {name: db}
spec: {nodeName: node, containers: [{name: db, image: db}], volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]}
YAML
  retry 90 claim_is_bound
  in_shoot kubectl -n shop delete pvc data --wait=false
  if claim_is_bound; then die "the claim isn't terminating"; fi
  follow 'restore pvc/data'
  in_shoot follow 'get pvc data'
  shows 'get pvc data'
}

password() { in_shoot kubectl -n shop get secret db -o json | jq -r '.data.password | @base64d'; }
diff_has() { objects diff secret/db --in shop --from "$revision" 2>&1 | grep "$1"; }

undo_a_change() {
  local revision
  revision=$(in_shoot kubectl -n shop create secret generic db --from-literal password=old -o jsonpath='{.metadata.resourceVersion}')
  in_shoot kubectl -n shop patch secret db -p '{"stringData": {"password": "new"}}'
  retry 90 diff_has changed
  follow 'objects diff' "s/4710/$revision/"
  shows 'objects diff'
  follow --overwrite "s/4710/$revision/" <<<main
  [[ $(password) == old ]] || die "the change wasn't undone"
  retry 90 diff_has 'no selected object differs'

  in_shoot kubectl -n shop delete secret db
  KUBECONFIG=$KUBECONFIG:$PWD/shoot.kubeconfig follow '--context other' "s/1h ago/rev:$revision/"
  [[ $(password) == old ]] || die "the Secret wasn't copied"
}

(($#)) || set -- undelete lost-cluster
for part; do
  folder=$(mktemp -d)
  (cd "$folder"; "$part")
  rm -rf "$folder"
  say "$part works"
done
