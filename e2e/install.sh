#!/bin/bash
# Install or upgrade Druid in the cluster under test, from its chart. DRUID_VALUES names a file with other chart values.
#
#   install.sh [HELM_OPTION...]    such as --values deploy/helm/druid/values-gardener.yaml, on top of those
# shellcheck source=cluster/lib.sh
. "$(dirname "$0")/cluster/lib.sh"
cd "$HERE/../.."
# helm refuses to upgrade a release whose last operation was interrupted.
kubectl -n druid-system delete secret -l 'owner=helm,name=druid,status in (pending-install,pending-upgrade)' >/dev/null
# The tags never change. An annotation with the images' digests restarts the pods when an image changes.
digest=$({ cat "$CACHE"/images/*_druid_*.digest 2>/dev/null || true; } | sha256sum | cut -c1-16)
sed "s|localhost/|$REGISTRY/|" "${DRUID_VALUES:-$HERE/values.yaml}" |
  helm upgrade --install druid deploy/helm/druid --namespace druid-system --create-namespace \
    --values - "$@" --set-string "podAnnotations.images=$digest" --wait --timeout 180s >/dev/null
kubectl -n druid-system get deployments
