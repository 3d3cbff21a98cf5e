#!/bin/bash
# Print install.yaml: Druid with its default values, for `kubectl apply`.
#
#   install-yaml.sh CHART    a folder or a package
set -euo pipefail
cat <<'YAML'
apiVersion: v1
kind: Namespace
metadata:
  name: druid-system
  # It has Druid's CA, and may have Etcds.
  labels:
    druid.gardener.cloud/keep: "true"
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
YAML
helm template druid "${1:?usage: install-yaml.sh CHART}" --namespace druid-system --include-crds --kube-version 1.33
