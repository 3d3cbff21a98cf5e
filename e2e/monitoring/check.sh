#!/bin/bash
# Test the chart's alerts and dashboards, and the health checks for Argo CD and Flux.
# shellcheck source=../cluster/lib.sh
. "$(dirname "$0")/../cluster/lib.sh"
"$HERE/build.sh" helm promtool health-checks
cd "$HERE/../.."
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT

rules() { # rules [FLAG_OF_HELM...]: the spec of the PrometheusRule
  helm template druid deploy/helm/druid --namespace druid --kube-version 1.36 --set monitoring.alerts.enabled=true \
    --show-only templates/monitoring/alerts.yaml "$@" | sed '1,/^spec:/d'
}

helm lint --strict --quiet deploy/helm/druid --set=monitoring.{podMonitors,alerts,dashboards}.enabled=true
rules >"$folder/rules.yaml"
cp e2e/monitoring/alerts.yaml "$folder"
promtool test rules "$folder/alerts.yaml"
diff <(grep -o 'docs/runbooks/.*md' "$folder/rules.yaml" | sort -u) \
  <(find docs/runbooks -type f ! -name README.md | sort) || die "alerts and runbooks differ"

changed=$(rules --set=monitoring.alerts.rules.{EtcdTaskStuck.enabled=false,EtcdSlowDisk.threshold=0.125})
[[ $changed != *EtcdTaskStuck* && $changed == *"> 0.125"* ]] || die "monitoring.alerts.rules has no effect"
if rules --set monitoring.alerts.rules.Misspelled.for=1m &>/dev/null; then die "an unknown alert is accepted"; fi

dashboards=(deploy/helm/druid/monitoring/*.json)
undescribed=$(jq -r '.uid as $uid | .panels[] | select((.description // "") == "") | "\($uid): \(.title)"' "${dashboards[@]}")
[[ -z $undescribed ]] || die "panels without a description: $undescribed"
# Each query becomes a recording rule, so that promtool parses all of them, and tests can refer to them.
jq -s '{groups: [{name: "dashboards", rules: [.[] | .uid as $dashboard | .panels[] | .title as $title | .targets[] | {
  record: "panel",
  labels: {$dashboard, $title, ref: .refId},
  expr: (.expr | gsub("\\$namespace"; "ns") | gsub("\\$etcd"; "a") | gsub("\\$__rate_interval"; "5m"))
}]}]}' "${dashboards[@]}" >"$folder/queries.yaml"
cp e2e/monitoring/dashboards.yaml "$folder"
promtool test rules "$folder/dashboards.yaml"

promtool test rules e2e/monitoring/standalone.yaml

health-checks deploy/gitops e2e/monitoring/health.yaml
