#!/bin/bash
# Build the images of this checkout, and install or upgrade Druid in the cluster of DRUID_KUBECONFIG.
#
#   install.sh nodes [PROFILE]       loads the images into the nodes, as e2e/cluster/README.md describes
#   install.sh REGISTRY [PROFILE]    pushes them to a registry that you are logged in to, such as registry.example.com/druid
#
# The profile is that of programs.sh. DRUID_VALUES names a file with values for the chart.
# shellcheck source=lib.sh
. "$(dirname "$0")/lib.sh"
to=${1:-} profile=${2:-}
[[ $to == nodes ]] || is_registry "$to" ||
  die "$to is neither \`nodes\` nor a registry with a host and a path in lower case, such as registry.example.com/druid"
external_cluster || die "set DRUID_KUBECONFIG"
[[ ! ${DRUID_VALUES:-} || -f $DRUID_VALUES ]] || die "there is no file $DRUID_VALUES, which DRUID_VALUES names"
"$HERE/build.sh" kubectl helm
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

architecture_of_nodes() {
  local found
  found=$(kubectl get nodes -l kubernetes.io/os=linux -o json | jq -r '[.items[].status.nodeInfo.architecture] | unique | join(" ")') ||
    die "can't list the nodes of the cluster in $KUBECONFIG"
  [[ $found =~ ^(amd64|arm64)$ ]] ||
    die "the nodes have to be all amd64 or all arm64, and are: ${found:-none}. For both, see docs/usage/publish.md"
  echo "$found"
}

refuse_etcd_druid() { # the chart would replace its CRDs, which have no version
  local crd
  crd=$(kubectl get crd etcds.druid.gardener.cloud --ignore-not-found -o json)
  [[ ! $crd ]] || jq -e '.metadata.annotations."druid.gardener.cloud/version"' <<<"$crd" >/dev/null ||
    die "this cluster has the CRDs of etcd-druid, or of Druid 0.1: follow docs/usage/migration.md, or docs/usage/upgrades.md"
}

# The cluster is checked before the build, which takes long.
architecture=$(architecture_of_nodes) || exit
refuse_etcd_druid
if [[ $to == nodes ]]; then
  # The chart never pulls the images of its default registry.
  registry=druid full_name=docker.io/druid
  loader=$(image_loader) || exit
else
  # shellcheck disable=SC2016
  registry=$to full_name=$to loader='skopeo copy --quiet "oci-archive:$1" "docker://$2"'
fi

say "building for the cluster $(kubectl config current-context), on $architecture"
deploy/programs.sh "$architecture" "$work/programs" "$profile"
# Other programs get another tag, so that pods are replaced, and no node starts an image that it has cached.
tag=$VERSION-$(cat "$work"/programs/* | sha256sum | cut -c1-12)
for name in "${CHART_IMAGES[@]}"; do
  pack_image "$work/programs" "$full_name/$name:$tag" "$work/image.tar"
  sh -c "$loader" sh "$work/image.tar" "$full_name/$name:$tag" >/dev/null ||
    die "can't bring $full_name/$name:$tag to the cluster. A registry may need \`skopeo login\`. The next try builds nothing again"
done

helm upgrade --install druid deploy/helm/druid --namespace druid-system --create-namespace --skip-crds --reset-then-reuse-values \
  ${DRUID_VALUES:+--values "$DRUID_VALUES"} --set-string "image.registry=$registry,image.tag=$tag" --set image.digests=null --wait >/dev/null ||
  die "see \`kubectl -n druid-system get pods\`, and docs/usage/install.md"
kubectl -n druid-system get deployments
if [[ $architecture == "$(architecture)" ]]; then
  install "$work/programs/druidctl" "$BIN"
  echo "Druid runs. For its command line druidctl: export PATH=$BIN:\$PATH"
fi
