#!/bin/bash
# Lint the helm chart, and check that a controller that is switched off leaves no object behind.
# shellcheck source=cluster/lib.sh
. "$(dirname "$0")/cluster/lib.sh"
chart=$HERE/../../deploy/helm/druid
"$HERE/build.sh" helm
helm lint --strict --quiet "$chart"
for controller in etcd-controller custodian compaction-controller opstask-controller; do
  objects=$(helm template druid "$chart" --kube-version 1.36 --set "controllers.$controller.enabled=false")
  if grep -qE "name: (druid-)?$controller\$" <<<"$objects"; then die "the $controller has objects although it is off"; fi
done
