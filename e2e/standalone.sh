#!/bin/bash
# Follow docs/usage/standalone.md: on a laptop, with a control plane as kubeadm lays it out, with the manifest in the dev cluster,
# and with an encrypted bucket from which an Etcd starts.
#
#   standalone.sh [laptop|kubeadm|manifest|bucket]...    default: all. The last two need `just install`
#
# The first two run the guide's own code blocks, with its ports and paths, in namespaces of their own.
# shellcheck source=cluster/lib.sh
. "$(dirname "$0")/cluster/lib.sh"
# shellcheck source=pages.sh
. "$HERE/../pages.sh"
need_root
cd "$HERE/../.."
PAGE=standalone
PATH=$(program_folder):$PATH

laptop() {
  chmod 777 . && cp "$(command -v etcd-steward)" "$(command -v etcd)" "$(command -v etcdctl)" .
  PATH=$PWD:/usr/bin:/bin setpriv --reuid=65534 --regid=65534 --clear-groups bash -ec "$(block 'etcd --log-level')
    [[ \$(etcdctl get /shop/price --print-value-only) == 42 ]]" <<<y
}

certificate() { # certificate FOLDER NAME SUBJECT [EXTENSION]: like kubeadm's, signed by the folder's CA
  openssl req -x509 -newkey rsa:2048 -nodes -keyout "$1/$2.key" -out "$1/$2.crt" -subj "$3" -CA "$1/ca.crt" -CAkey "$1/ca.key" \
    -addext basicConstraints=CA:false -addext "${4:-extendedKeyUsage=clientAuth}" 2>/dev/null
}

etcd_certificates() { # etcd_certificates FOLDER
  local name
  mkdir -p "$1"
  openssl req -x509 -newkey rsa:2048 -nodes -keyout "$1/ca.key" -out "$1/ca.crt" -subj /CN=etcd-ca 2>/dev/null
  for name in server peer; do certificate "$1" $name /CN=cp subjectAltName=IP:127.0.0.1,IP:10.0.0.1,IP:10.0.0.2,IP:10.0.0.3; done
  certificate "$1" healthcheck-client /CN=kube-etcd-healthcheck-client
  certificate "$1" apiserver-client /CN=kube-apiserver-etcd-client
}

PKI=/etc/kubernetes/pki/etcd
MEMBERS=cp1=https://10.0.0.1:2380,cp2=https://10.0.0.2:2380,cp3=https://10.0.0.3:2380

on_node() { # on_node N COMMANDS: with that node's /var and /etc/kubernetes
  unshare --mount bash -ec "mount --bind $PWD/cp$1/var /var; mount --bind $PWD/cp$1/kubernetes /etc/kubernetes; $2"
}

start_control_plane() { # as the kubelets would, from the manifests
  local n
  for n in 1 2 3; do
    on_node $n "test -f /etc/kubernetes/manifests/etcd.yaml
      exec etcd --name cp$n --data-dir /var/lib/etcd --initial-cluster $MEMBERS --client-cert-auth --peer-client-cert-auth \
        --listen-client-urls https://10.0.0.$n:2379,https://127.0.0.$n:2379 --advertise-client-urls https://10.0.0.$n:2379 \
        --listen-peer-urls https://10.0.0.$n:2380 --initial-advertise-peer-urls https://10.0.0.$n:2380 \
        --cert-file $PKI/server.crt --key-file $PKI/server.key --trusted-ca-file $PKI/ca.crt \
        --peer-cert-file $PKI/peer.crt --peer-key-file $PKI/peer.key --peer-trusted-ca-file $PKI/ca.crt" &>>"etcd-$n.log" &
  done
  kube-apiserver --etcd-servers https://10.0.0.1:2379,https://10.0.0.2:2379,https://10.0.0.3:2379 --etcd-cafile pki/ca.crt \
    --etcd-certfile pki/apiserver-client.crt --etcd-keyfile pki/apiserver-client.key --advertise-address 10.0.0.1 \
    --client-ca-file pki/ca.crt --tls-cert-file pki/server.crt --tls-private-key-file pki/server.key \
    --service-account-issuer https://kubernetes.default.svc --service-cluster-ip-range 10.96.0.0/16 \
    --service-account-key-file pki/server.key --service-account-signing-key-file pki/server.key &>>apiserver.log &
  retry 120 kubectl get --raw /readyz
  "${CONTROLLER_MANAGER[@]}" --kubeconfig "$KUBECONFIG" --secure-port 0 \
    --service-account-private-key-file pki/server.key --root-ca-file pki/ca.crt &>>controller-manager.log &
  controller_manager=$!
}

objects() { kubectl get -n shop namespace/shop -o json | jq -r .metadata.uid && kubectl get -n shop all,cm,secret,sa -o json | jq -r '.items[].metadata.uid' | sort; }
latest_version() { kubectl get --raw /api/v1/configmaps | jq -r .metadata.resourceVersion; }
deletion_is_stored() { log=$(on_node 1 "$(block 'keys log /registry')") && [[ $(grep -c delete <<<"$log") == 2 ]]; }
lasting_objects() { kubectl get -n shop namespace/shop -o json | jq -r .metadata.uid && kubectl get -n shop deploy,svc,cm,secret,sa -o json | jq -r '.items[].metadata.uid'; }
has_listed_again() { (($(grep -c 'Listing and watching.*v1.Pod"' scheduler.log) > 1)); }
has_pods() { [[ $(kubectl get pods -n shop -o name | wc -l) == 3 ]]; }
stop_processes() { pkill -KILL -x "$1"; while pgrep -x "$1" >/dev/null; do sleep 0.1; done; } # only those of this PID namespace

kubeadm() {
  local n before log version store time controller_manager
  for n in 1 2 3; do ip address add 10.0.0.$n/32 dev lo; done
  etcd_certificates pki && certificate pki admin /O=system:masters/CN=admin
  mkdir etc && mount -t overlay overlay -o "lowerdir=/etc,upperdir=$PWD/etc,workdir=$(mktemp -d -p "$PWD")" /etc && mkdir -p /etc/kubernetes
  for n in 1 2 3; do
    mkdir -p cp$n/{var/{lib,backups/etcd},kubernetes/{manifests,pki}} && cp -r pki cp$n/kubernetes/pki/etcd && touch cp$n/kubernetes/manifests/etcd.yaml
  done
  export KUBECONFIG=$PWD/kubeconfig
  kubectl config set-cluster c --server https://127.0.0.1:6443 --certificate-authority pki/ca.crt >/dev/null
  kubectl config set-credentials u --client-certificate pki/admin.crt --client-key pki/admin.key >/dev/null
  kubectl config set-context c --cluster c --user u >/dev/null && kubectl config use-context c >/dev/null
  start_control_plane
  for n in 1 2 3; do
    on_node $n "exec etcd-steward snapshot --endpoints https://10.0.0.$n:2379 --listen-health 10.0.0.$n:2382 --cacert $PKI/ca.crt \
      --cert $PKI/healthcheck-client.crt --key $PKI/healthcheck-client.key --store-provider Local --store-container /var/backups/etcd" &>"steward-$n.log" &
  done
  # A client that watches throughout.
  kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 --v 3 &>scheduler.log &
  kubectl create namespace shop && kubectl -n shop create deployment web --image web --replicas 3
  kubectl -n shop create secret generic token --from-literal a=b && kubectl -n shop expose deployment web --port 80
  retry 90 has_pods
  for n in 1 2 3; do retry 120 grep -q 'stored a snapshot' "steward-$n.log"; done
  bash -ec "$(block 'cat >/etc/default')"
  before=$(lasting_objects) && kubectl delete namespace shop
  on_node 1 "$(PAGE=objects block /etc/default); $(PAGE=objects block 'objects log'); $(PAGE=objects block 'restore namespace')" <<<y
  retry 90 has_pods
  [[ $(lasting_objects) == "$before" ]] || die "the undelete hasn't brought the objects back"

  before=$(objects) version=$(latest_version) && sleep 3
  kubectl delete namespace shop

  retry 60 deletion_is_stored
  echo "$log"
  # The log is sorted newest first, and may reach back to the creation of the namespace.
  time=$(awk -v after="$version" '$2 + 0 > after + 0 { time = $1 } END { print time }' <<<"$log")
  time=$(date -u -d "@$(($(date -d "$time" +%s) - 1))" +%FT%TZ) store=$(block 'keys log /registry' | head -1)
  version=$(latest_version)
  on_node 1 "$store; time=$time members=$MEMBERS; $(block --all-members)"
  for n in 1 2 3; do cp -a restored/cp$n cp$n/var/lib/etcd/new && on_node $n "$(block 'mkdir /etc/kubernetes/stopped')"; done
  kill "$controller_manager"
  for n in kube-apiserver etcd; do stop_processes $n; done
  for n in 1 2 3; do on_node $n "$(block 'mv -T')"; done
  start_control_plane

  [[ $(objects) == "$before" ]] || die "the objects differ from those before the deletion"
  bash -ec "$(block 'write-check' | tail -1)"
  # This answer makes a client list again. With a lower revision, its watch would hang, or miss the objects that are back.
  kubectl get --raw "/api/v1/configmaps?watch=1&timeoutSeconds=5&resourceVersion=$version" | grep -q '"code":410' || die "an old watch goes on"
  retry 120 has_listed_again
  for n in 1 2 3; do retry 180 grep -qE 'stored a snapshot.*Full-00000000-[0-9]{10}' "steward-$n.log"; done
  say "all $(wc -l <<<"$before") objects are back with their UIDs, and the stewards have begun a new timeline"
}

manifest() {
  local port=23790 node=node1 etcd
  etcd_certificates pki
  etcd --data-dir data --listen-client-urls https://127.0.0.1:$port --advertise-client-urls https://127.0.0.1:$port --listen-peer-urls http://127.0.0.1:0 \
    --client-cert-auth --cert-file pki/server.crt --key-file pki/server.key --trusted-ca-file pki/ca.crt &>etcd.log &
  etcd=$!
  # shellcheck disable=SC2064
  trap "kubectl -n kube-system delete daemonset etcd-steward --cascade=foreground; kubectl label node $node node-role.kubernetes.io/control-plane-; kill $etcd" EXIT
  kubectl label node $node --overwrite node-role.kubernetes.io/control-plane=
  sed "s|$PKI|$PWD/pki|; s|/var/backups/etcd|$PWD/backups|; s|:2379|:$port|; s|druid/etcd-steward:VERSION|$REGISTRY/druid/etcd-steward:dev|" \
    "$OLDPWD/deploy/standalone/kubeadm.yaml" | kubectl apply -f -
  kubectl -n kube-system rollout status daemonset/etcd-steward --timeout 2m
  etcdctl --endpoints https://127.0.0.1:$port --cacert pki/ca.crt --cert pki/healthcheck-client.crt --key pki/healthcheck-client.key put /a b
  retry 90 etcd-steward keys get /a --store-provider Local --store-container "$PWD/backups"
  [[ $(kubectl -n kube-system exec daemonset/etcd-steward -- /etcd-steward keys get /a) == b ]] || die "kubectl exec needs flags"
  eval "$(PAGE=objects block daemonset/etcd-steward)"
  objects log --in shop
  kubectl -n kube-system logs -l app.kubernetes.io/name=etcd-steward
}

refuses() { # refuses TEXT FLAG...: `snapshot` exits at its start, and says so
  local said
  said=$(timeout 60 etcd-steward snapshot "${@:2}" 2>&1) && die "snapshot ${*:2} has worked"
  [[ $said == *"$1"* ]] || die "snapshot ${*:2} doesn't say $1: $said"
  echo "$said"
}

bucket() {
  local s3=$STATE/stores/s3 name=standalone-$RANDOM store
  etcd_certificates pki && etcd_certificates other && age-keygen -o key.txt 2>/dev/null
  export ETCDCTL_ENDPOINTS=https://127.0.0.1:23791 ETCDCTL_CACERT=pki/ca.crt AWS_APPLICATION_CREDENTIALS=$s3/secret
  export ETCDCTL_CERT=pki/healthcheck-client.crt ETCDCTL_KEY=pki/healthcheck-client.key
  etcd --data-dir data --listen-client-urls $ETCDCTL_ENDPOINTS --advertise-client-urls $ETCDCTL_ENDPOINTS --listen-peer-urls http://127.0.0.1:0 \
    --client-cert-auth --cert-file pki/server.crt --key-file pki/server.key --trusted-ca-file pki/ca.crt &>etcd.log &
  # shellcheck disable=SC2064
  trap "jobs -p | xargs -r kill; kubectl delete namespace $name --ignore-not-found --wait=false" EXIT
  retry 30 etcdctl user add root:secret && etcdctl user grant-role root root && etcdctl auth enable
  store=(--store-provider S3 --store-container backups --store-prefix "$name" --store-endpoint "$(<"$s3/endpoint")" --allow-http --encryption-keys key.txt)
  refuses 'refuses the login' "${store[@]}"
  export ETCDCTL_USER=root:secret
  refuses 'certificate' "${store[@]}" --cacert other/ca.crt
  refuses 'certificate' "${store[@]}" --cert other/peer.crt --key other/peer.key
  refuses 'expects TLS: use https://' "${store[@]}" --endpoints http://127.0.0.1:23791
  refuses 'missing' "${store[@]/#backups/missing}"
  etcd-steward snapshot "${store[@]}" --delta-snapshot-period 1s --listen-health 127.0.0.1:23792 &>steward.log &
  retry 60 grep -q 'stored a snapshot' steward.log && etcdctl put /a in-a-delta
  retry 60 etcd-steward keys get /a "${store[@]}"
  if etcd-steward keys get /a "${store[@]:0:9}" 2>/dev/null; then die "the backups are readable without the key"; fi

  kubectl create namespace $name && kubectl -n $name create secret generic s3 --from-file "$s3/secret"
  kubectl -n $name create secret generic keys --from-file key.txt
  kubectl -n $name apply -f - <<YAML
apiVersion: druid.gardener.cloud/v1alpha1
kind: Etcd
metadata: {name: copy}
spec:
  replicas: 1
  etcd: {authentication: true, peerUrlTls: {managed: {}}}
  restoreFrom:
    store: {provider: S3, container: backups, prefix: $name, endpointOverride: "$(<"$s3/endpoint")", secretRef: {name: s3}}
    encryption: {secretRef: {name: keys}}
YAML
  kubectl -n $name wait etcd/copy --for condition=RestoredFromSource --timeout 3m && kubectl -n $name wait etcd/copy --for condition=Ready
  [[ $(druidctl -n $name etcdctl copy -- get /a --print-value-only) == in-a-delta ]] || die "the Etcd lacks the key"
}

is_isolated() { [[ $1 == laptop || $1 == kubeadm ]]; }

if [[ ${1:-} == --inside ]]; then
  cd "$3"
  if is_isolated "$2"; then ip link set lo up; fi
  "$2"
  exit
fi
(($#)) || set -- laptop kubeadm manifest bucket
for part; do
  folder=$(mktemp -d) isolation=(unshare --net --mount --pid --fork --mount-proc --kill-child)
  is_isolated "$part" || isolation=()
  "${isolation[@]}" e2e/standalone.sh --inside "$part" "$folder" || die "$part has failed: its logs are in $folder"
  rm -rf "$folder"
  say "$part works"
done
