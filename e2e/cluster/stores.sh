#!/bin/bash
# Start and stop object stores for backups, and registries for images, on this machine.
#
#   stores.sh up s3|other-s3|seaweedfs|ceph|gcs|azurite|registry|other-registry...
#   stores.sh down [NAME...]    default: all of them
#
# A store listens where the pods of the dev cluster reach it, else on loopback. What to know of it is in
# $STATE/stores/NAME, one value per file: endpoint, bucket, and in secret/ the keys of a backup secret:
#
#   kubectl create secret generic backup --from-file=/var/lib/druid-dev/stores/s3/secret
#
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"
(($#)) || die "usage: stores.sh up|down NAME..."
action=$1
shift
random() { openssl rand -hex "$1"; }

listen_ip() {
  if [[ ${DRUID_STORE_IP:-} ]]; then
    echo "$DRUID_STORE_IP"
  elif [[ $(ip -o addr show dev druid0 2>/dev/null || true) == *" $HOST_IP/"* ]]; then
    echo "$HOST_IP"
  else
    echo 127.0.0.1
  fi
}

# prepare NAME PORT PATH: the store's files; one that listens elsewhere is stopped. Sets dir, ip, port, endpoint.
prepare() {
  dir=$STATE/stores/$1 ip=$(listen_ip) port=$2
  endpoint=${SCHEME:-http}://$(in_url "$ip"):$port$3
  (umask 077 && mkdir -p "$dir"/{data,secret})
  [[ $(cat "$dir/endpoint" 2>/dev/null) == "$endpoint" ]] || stop "store-$1"
  echo "$endpoint" >"$dir/endpoint"
  echo backups >"$dir/bucket"
}

secret() { # secret KEY VALUE: written once
  [[ -f $dir/secret/$1 ]] || (umask 077 && printf %s "$2" >"$dir/secret/$1")
}

# --- S3: versions and object lock -------------------------------------------------
s3_bucket() { s3_curl GET "$1?location=" || s3_curl PUT "$@"; } # s3_bucket NAME [CURL_OPTION...]

up_s3() { # up_s3 [NAME PORT]
  local S3_STORE=${1:-s3}
  "$HERE/build.sh" s3
  prepare "$S3_STORE" "${2:-9000}" ""
  secret accessKeyID "$(random 10)"
  secret secretAccessKey "$(random 20)"
  secret region us-east-1
  secret s3ForcePathStyle true
  echo locked >"$dir/locked-bucket"
  AWS_ACCESS_KEY_ID=$(cat "$dir/secret/accessKeyID") AWS_SECRET_ACCESS_KEY=$(cat "$dir/secret/secretAccessKey") \
    start "store-$S3_STORE" "$BIN/s3" -dir "$dir/data" -listen "$(in_url "$ip"):$port"
  retry 60 curl -sf "$endpoint/healthz"
  retry 60 s3_bucket backups
  retry 60 s3_bucket locked -H 'x-amz-bucket-object-lock-enabled: true'
}

up_other-s3() { up_s3 other-s3 9001; } # with other credentials

# An S3 server of another make. Only on loopback: its master, volume server and filer have no authentication.
up_seaweedfs() {
  local S3_STORE=seaweedfs
  "$HERE/build.sh" seaweedfs
  DRUID_STORE_IP=127.0.0.1 prepare seaweedfs 9010 ""
  secret accessKeyID "$(random 10)"
  secret secretAccessKey "$(random 20)"
  secret region us-east-1
  AWS_ACCESS_KEY_ID=$(cat "$dir/secret/accessKeyID") AWS_SECRET_ACCESS_KEY=$(cat "$dir/secret/secretAccessKey") \
    start store-seaweedfs "$BIN/weed" -logtostderr server -dir "$dir/data" -ip "$ip" -ip.bind "$ip" \
    -master.telemetry=false -master.peers none -master.port 9011 -master.port.grpc 9012 \
    -volume.port 9013 -volume.port.grpc 9014 -volume.max 1000 -volume.preStopSeconds 0 \
    -filer.port 9015 -filer.port.grpc 9016 -filer.localSocket "$dir/filer.sock" \
    -s3 -s3.port "$port" -s3.port.grpc 9017 -s3.port.iceberg 0 -s3.localSocket "$dir/s3.sock"
  retry 120 s3_bucket backups
}

# --- Ceph: a monitor, an OSD in memory, and radosgw -------------------------------
ceph_config() { # ceph_config FOLDER_OF_LIBRARIES
  cat <<INI
[global]
fsid = $(</proc/sys/kernel/random/uuid)
mon_host = v2:$ip:9021
ms_bind_msgr1 = false
auth_client_required = none
auth_cluster_required = none
auth_service_required = none
# By default, radosgw encrypts this connection, which needs a key.
ms_mon_client_mode = crc

plugin_dir = $1/ceph
erasure_code_dir = $1/ceph/erasure-code
osd_class_dir = $1/rados-classes
run_dir = $dir/data
crash_dir = $dir/data
mon_data = $dir/data/mon
osd_data = $dir/data/osd
rgw_data = $dir/data
log_to_file = false
mon_cluster_log_to_file = false
mon_data_avail_crit = 0

osd_objectstore = memstore
memstore_device_bytes = 4G
osd_pool_default_size = 1
osd_pool_default_pg_num = 1
# Each new pool waits for several proposals.
paxos_propose_interval = 0.1

rgw_frontends = beast endpoint=$ip:$port
rgw_thread_pool_size = 16
# Allows a customer's key over plain HTTP.
rgw_crypt_require_ssl = false

[osd]
public_addr = $ip
cluster_addr = $ip
INI
}

# Only on loopback: the monitor and the OSD have no authentication.
up_ceph() {
  local S3_STORE=ceph root=$CACHE/debian/ceph libraries in_ceph
  if alive store-ceph-mon && alive store-ceph-osd && alive store-ceph; then return; fi
  "$HERE/build.sh" ceph || exit
  down ceph # a killed OSD has lost its objects
  DRUID_STORE_IP=127.0.0.1 prepare ceph 9020 ""
  secret accessKeyID "$(random 10)"
  secret secretAccessKey "$(random 20)"
  secret region us-east-1
  echo locked >"$dir/locked-bucket"
  libraries=lib/$(uname -m)-linux-gnu
  ceph_config "$root/usr/$libraries" >"$dir/ceph.conf"
  in_ceph=(env "CEPH_CONF=$dir/ceph.conf" "PATH=$root/usr/bin:/usr/bin" "PYTHONPATH=$root/usr/lib/python3/dist-packages"
    "LD_LIBRARY_PATH=$root/$libraries:$root/usr/$libraries:$root/usr/$libraries/ceph")

  mkdir "$dir"/data/{mon,osd}
  "${in_ceph[@]}" ceph-mon --id a --mkfs || die "cannot create Ceph's monitor"
  start store-ceph-mon "${in_ceph[@]}" ceph-mon --id a -d
  "${in_ceph[@]}" timeout 60 ceph osd create >/dev/null || die "Ceph's monitor doesn't answer (logs: $STATE/logs)"
  "${in_ceph[@]}" ceph-osd --id 0 --mkfs --no-mon-config || die "cannot create Ceph's OSD"
  start store-ceph-osd "${in_ceph[@]}" ceph-osd --id 0 -d --no-mon-config
  "${in_ceph[@]}" timeout 120 radosgw-admin user create --uid druid --display-name Druid \
    --access-key "$(<"$dir/secret/accessKeyID")" --secret-key "$(<"$dir/secret/secretAccessKey")" >/dev/null ||
    die "cannot create a user of radosgw (logs: $STATE/logs)"
  start store-ceph "${in_ceph[@]}" radosgw -d
  retry 60 s3_bucket backups
  retry 60 s3_bucket locked -H 'x-amz-bucket-object-lock-enabled: true'
}

# --- Google Cloud Storage ---------------------------------------------------------
up_gcs() {
  "$HERE/build.sh" gcs
  prepare gcs 4443 ""
  [[ -f $dir/secret/serviceaccount.json ]] || secret serviceaccount.json "$(jq -n \
    --arg key "$(openssl genpkey -algorithm RSA -pkeyopt rsa_keygen_bits:2048 2>/dev/null)" --arg id "$(random 20)" \
    '{type: "service_account", project_id: "druid-dev", private_key_id: $id, private_key: $key,
      client_email: "backup@druid-dev.iam.gserviceaccount.com", client_id: "1",
      auth_uri: "https://accounts.google.com/o/oauth2/auth", token_uri: "https://oauth2.googleapis.com/token"}')"
  start store-gcs "$BIN/gcs" -scheme http -host "$(in_url "$ip")" -port "$port" -public-host "$(in_url "$ip")" \
    -backend filesystem -filesystem-root "$dir/data" -log-level warn
  retry 60 curl -sf "$endpoint/_internal/healthcheck"
  curl -sf "$endpoint/storage/v1/b/backups" >/dev/null || curl -sSf "$endpoint/storage/v1/b?project=druid-dev" \
    -H 'content-type: application/json' -d '{"name": "backups"}' >/dev/null
}

# --- Azure Blob Storage -----------------------------------------------------------
azure_container() { # azure_container NAME: make it, unless it is there
  local date to_sign key signature code
  date=$(LC_ALL=C date -u '+%a, %d %b %Y %H:%M:%S GMT')
  printf -v to_sign 'PUT\n\n\n\n\n\n\n\n\n\n\n\nx-ms-date:%s\nx-ms-version:2021-12-02\n/%s/%s/%s\nrestype:container' \
    "$date" druiddev druiddev "$1"
  key=$(base64 -d "$dir/secret/storageKey" | od -An -v -tx1 | tr -d ' \n')
  signature=$(printf %s "$to_sign" | openssl dgst -sha256 -mac HMAC -macopt hexkey:"$key" -binary | base64)
  code=$(curl -sS -o /dev/null -w '%{http_code}' -X PUT "$endpoint/$1?restype=container" -H "x-ms-date: $date" \
    -H 'x-ms-version: 2021-12-02' -H 'content-length: 0' -H "Authorization: SharedKey druiddev:$signature")
  [[ $code == 201 || $code == 409 ]]
}

up_azurite() {
  "$HERE/build.sh" azurite
  prepare azurite 10000 /druiddev
  secret storageAccount druiddev
  secret storageKey "$(openssl rand -base64 64 | tr -d '\n')"
  AZURITE_ACCOUNTS=druiddev:$(cat "$dir/secret/storageKey") start store-azurite \
    node "$CACHE/azurite/node_modules/azurite/dist/src/blob/main.js" --blobHost "$ip" --blobPort "$port" \
    --location "$dir/data" --silent --disableTelemetry --disableProductStyleUrl --skipApiVersionCheck
  retry 120 azure_container backups
}

# --- registries -------------------------------------------------------------------
# A registry wants a password, which secret/.dockerconfigjson has. Its certificate is of the dev cluster's CA.
up_registry() { # up_registry [NAME PORT]
  local name=${1:-registry} host password
  [[ -f $STATE/pki/registry.crt ]] || die "a registry needs the dev cluster's CA: run up.sh first"
  [[ $(listen_ip) != *:* ]] || die "the name of an image can't have an address of IPv6: start the cluster with IPv4 first"
  "$HERE/build.sh" registry
  SCHEME=https prepare "$name" "${2:-5000}" ""
  host=${endpoint#https://}
  [[ -f $dir/password ]] || (umask 077 && random 16 >"$dir/password")
  password=$(<"$dir/password")
  secret .dockerconfigjson "{\"auths\": {\"$host\": {\"auth\": \"$(printf "druid:%s" "$password" | base64 -w0)\"}}}"
  # The registry takes only bcrypt, which openssl lacks.
  PASSWORD=$password SALT=$(random 11) perl -e 'print "druid:", crypt($ENV{PASSWORD}, "\$2y\$05\$$ENV{SALT}"), "\n"' >"$dir/htpasswd"
  cat >"$dir/config.yaml" <<YAML
version: 0.1
log: {level: warn}
storage: {filesystem: {rootdirectory: "$dir/data"}}
auth: {htpasswd: {realm: $name, path: "$dir/htpasswd"}}
http: {addr: "$host", tls: {certificate: "$STATE/pki/registry.crt", key: "$STATE/pki/registry.key"}}
YAML
  start "store-$name" "$BIN/docker-registry" serve "$dir/config.yaml"
  retry 60 curl -s --cacert "$STATE/pki/ca.crt" "$endpoint/v2/"
}

up_other-registry() { DRUID_STORE_IP=127.0.0.1 up_registry other-registry 5001; } # one that no pod reaches

down() { # down NAME: with all that it holds
  stop "store-$1"
  if [[ $1 == ceph ]]; then stop store-ceph-osd && stop store-ceph-mon; fi
  rm -rf "$STATE/stores/$1"
}

case $action in
  up) claim_state ;;
  down)
    [[ -f $STATE/.druid-dev ]] || exit 0
    claim_state
    (($#)) || set -- s3 other-s3 seaweedfs ceph gcs azurite registry other-registry ;;
  *) die "usage: stores.sh up|down NAME..." ;;
esac
for store; do
  [[ $store =~ ^(s3|other-s3|seaweedfs|ceph|gcs|azurite|registry|other-registry)$ ]] || die "no such store: $store"
  case $action in
    up) "up_$store" && say "$store: $(cat "$STATE/stores/$store/endpoint")" ;;
    down) down "$store" ;;
  esac
done
