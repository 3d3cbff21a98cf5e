#!/bin/bash
# Build a release for amd64 and arm64, and publish it to a registry that you are logged in to.
#
#   publish.sh REGISTRY [PROFILE]    such as registry.example.com/druid; the profile is that of release.sh
#
#   REGISTRY/PROGRAM:VERSION         each image as an index, with its SBOM as an attestation
#   REGISTRY/charts/CHART:VERSION    the charts; Druid's names the images by digest
#   REGISTRY/files:VERSION           install.yaml, druidctl with its manifest for krew, notices, SBOMs and checksums
#
# All of them are signed, and target/dist keeps the files.
#
#   COSIGN_KEY            the private key, as cosign names it. Without one, cosign signs with the identity of the workflow or the
#                         person, and records that in Sigstore's public log
#   DRUID_DOWNLOAD_URL    where people can download the files of target/dist, for krew. Default: the registry
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"
registry=${1:-}
is_registry "$registry" ||
  die "usage: publish.sh REGISTRY [PROFILE], with a host and a path in lower case, such as registry.example.com/druid"
ARCHITECTURES=(amd64 arm64)
OCI=application/vnd.oci.image

# Signatures are stored under tags, which any tool that mirrors a repository copies, and any registry can hold.
signing=(--yes --use-signing-config=false --new-bundle-format=false)
[[ ! ${COSIGN_KEY:-} ]] || signing+=(--key "$COSIGN_KEY" --tlog-upload=false)

check_access() { # before the build, which takes long
  [[ ! ${COSIGN_KEY:-} ]] || cosign public-key --key "$COSIGN_KEY" >"$work/cosign.pub" ||
    die "can't use COSIGN_KEY=$COSIGN_KEY: check it and COSIGN_PASSWORD, or make a key with \`cosign generate-key-pair\`"
  oras blob push "$registry/files" LICENSE >/dev/null ||
    die "can't write to $registry: check its name, and run \`oras login ${registry%%/*}\`"
}

pushed() { echo "$registry/$1@$(oras resolve "$registry/$1:$VERSION")"; } # pushed REPOSITORY: this version's name by digest
sign() { cosign sign "${signing[@]}" "${@:2}" "$1" && say "published $1"; } # sign REFERENCE [OPTION...]

push_index() { # push_index IMAGE: of the archives for all architectures
  local layout=$work/$1 architecture digest
  mkdir "$layout"
  for architecture in "${ARCHITECTURES[@]}"; do
    tar -xf "$DIST/$1-$VERSION-linux-$architecture.oci.tar" -C "$layout"
    jq --arg architecture "$architecture" '.manifests[0] | del(.annotations) | .platform = {os: "linux", $architecture}' "$layout/index.json"
  done | jq -cs --arg type "$OCI.index.v1+json" '{schemaVersion: 2, mediaType: $type, manifests: .}' >"$work/index"
  digest=$(sha256sum <"$work/index" | cut -d' ' -f1)
  cp "$work/index" "$layout/blobs/sha256/$digest"
  jq -n --arg type "$OCI.index.v1+json" --arg digest "sha256:$digest" --argjson size "$(stat -c %s "$work/index")" \
    '{schemaVersion: 2, manifests: [{mediaType: $type, $digest, $size}]}' >"$layout/index.json"
  oras cp --from-oci-layout "$layout@sha256:$digest" "$registry/$1:$VERSION" >/dev/null
  digests[$1]=sha256:$digest
}

publish_image() { # publish_image IMAGE
  local program programs=("$1")
  [[ $1 != etcd-steward ]] || programs+=(etcd-launcher)
  push_index "$1"
  for program in "${programs[@]}"; do # the crates are the same for both architectures
    cosign attest "${signing[@]}" --type cyclonedx --predicate "$DIST/$program-$VERSION-linux-amd64.cdx.json" "$registry/$1@${digests[$1]}"
  done
  sign "$registry/$1@${digests[$1]}" --recursive
}

pin_chart() { # replaces the package of Druid's chart by one that names the published images
  local name chart=$work/druid
  cp -r deploy/helm/druid "$chart"
  sed -i "s|^  registry: druid$|  registry: $registry|" "$chart/values.yaml"
  {
    echo annotations:
    for name in "${CHART_IMAGES[@]}"; do echo "  druid.gardener.cloud/digest-$name: ${digests[$name]}"; done
  } >>"$chart/Chart.yaml"
  helm package "$chart" --destination "$DIST" >/dev/null
}

krew_manifest() {
  local archive platform sum uri
  cat <<YAML
apiVersion: krew.googlecontainertools.github.com/v1alpha2
kind: Plugin
metadata:
  name: druid
spec:
  version: v$VERSION
  shortDescription: Inspect, back up and repair etcd clusters of Druid
  description: Shows how the etcd clusters of Druid are, names the next step for each problem, and starts snapshots, rewinds and recoveries.
  platforms:
YAML
  for archive in "$DIST/druidctl-$VERSION"-*.tar.gz; do
    platform=${archive##*"/druidctl-$VERSION-"} platform=${platform%.tar.gz}
    sum=$(sha256sum <"$archive" | cut -d' ' -f1)
    uri=https://${registry%%/*}/v2/${registry#*/}/files/blobs/sha256:$sum
    [[ ! ${DRUID_DOWNLOAD_URL:-} ]] || uri=${DRUID_DOWNLOAD_URL%/}/${archive##*/}
    cat <<YAML
  - selector:
      matchLabels: {os: ${platform%-*}, arch: ${platform#*-}}
    uri: $uri
    sha256: "$sum"
    bin: $(tar -tzf "$archive" | grep '^druidctl')
YAML
  done
}

push_files() { # all but those that the registry has as images and charts, and druidctl only in its archives
  local files
  mapfile -t files < <(find "$DIST" -type f ! -name '*.oci.tar' ! -name '*.tgz' ! -name 'digests-*' \
    ! -name 'kubectl-druid-*' ! -name 'druidctl-*-linux-a??64' -printf '%P\n' | sort)
  (cd "$DIST" && oras push --artifact-type application/vnd.druid.release.v1 "$registry/files:$VERSION" "${files[@]}" >/dev/null)
}

declare -A digests
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
check_access
DRUID_ARCHITECTURES=${ARCHITECTURES[*]} deploy/release.sh "${2:-}" >/dev/null
for image in "${IMAGES[@]}"; do publish_image "$image"; done

pin_chart
deploy/install-yaml.sh "$DIST/druid-$VERSION.tgz" >"$DIST/install.yaml"
krew_manifest >"$DIST/krew.yaml"
sed -i "s|image: druid/.*|image: $registry/etcd-steward:$VERSION@${digests[etcd-steward]}|; /imagePullPolicy: Never/d" "$DIST/etcd-steward-kubeadm.yaml"
[[ ! ${COSIGN_KEY:-} ]] || cp "$work/cosign.pub" "$DIST"
write_checksums
push_files
sign "$(pushed files)"

# The charts come last: whoever finds one finds all that it names.
for chart in "${CHARTS[@]}"; do
  helm push "$DIST/$chart-$VERSION.tgz" "oci://$registry/charts" >/dev/null
  sign "$(pushed "charts/$chart")"
done
