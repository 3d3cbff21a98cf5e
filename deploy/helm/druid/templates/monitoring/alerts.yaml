{{- if ((.Values.monitoring).alerts).enabled }}
{{- $alerts := .Files.Get "monitoring/alerts.yaml" | fromYaml }}
{{- range $name, $settings := .Values.monitoring.alerts.rules }}
{{- if not (hasKey $alerts $name) }}
{{- fail (printf "monitoring.alerts.rules.%s: unknown alert. The known alerts are %s" $name (keys $alerts | sortAlpha | join ", ")) }}
{{- end }}
{{- range $key, $value := $settings }}
{{- if not (or (eq $key "enabled") (hasKey (get $alerts $name) $key)) }}
{{- fail (printf "monitoring.alerts.rules.%s: this alert has no setting %s" $name $key) }}
{{- end }}
{{- $_ := set (get $alerts $name) $key $value }}
{{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "druid.monitoringMetadata" (dict "root" . "name" "alerts" "labels" .Values.monitoring.labels) | nindent 2 }}
spec:
  groups:
  - name: druid
    rules:
    {{- range $name, $alert := $alerts }}
    {{- if dig "enabled" true $alert }}
    {{- include "druid.alert" (dict "root" $ "name" $name "alert" $alert) | trim | nindent 4 }}
    {{- end }}
    {{- end }}
{{- end }}
