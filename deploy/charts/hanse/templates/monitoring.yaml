{{- /* The files in monitoring/ are symbolic links to deploy/monitoring. */}}
{{- $metrics := .Values.metrics }}
{{- include "hanse.podMonitor" (list . "server" .Release.Name) }}
{{- if $metrics.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- $metadata := include "hanse.metadata" (list . "server" .Release.Name) | fromYaml }}
  {{- merge $metadata (pick $metrics.prometheusRule "labels") | toYaml | nindent 2 }}
{{- $spec := .Files.Get "monitoring/alerts.yaml" | fromYaml }}
{{- $unknown := $metrics.prometheusRule.disabled }}
{{- range $group := $spec.groups }}
{{- $rules := list }}
{{- range $rule := $group.rules }}
{{- $unknown = without $unknown $rule.alert }}
{{- with $metrics.prometheusRule.runbookURL }}
{{- $_ := set $rule.annotations "runbook_url" (print . "#" (lower $rule.alert)) }}
{{- end }}
{{- if not (has $rule.alert $metrics.prometheusRule.disabled) }}
{{- $rules = append $rules $rule }}
{{- end }}
{{- end }}
{{- $_ := set $group "rules" $rules }}
{{- end }}
{{- with $unknown }}
{{- fail (print "metrics.prometheusRule.disabled has unknown alerts: " (join ", " .)) }}
{{- end }}
spec: {{- toYaml $spec | nindent 2 }}
{{- end }}
{{- if $metrics.dashboards.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- $metadata := include "hanse.metadata" (list . "server" (print .Release.Name "-dashboards")) | fromYaml }}
  {{- merge $metadata (pick $metrics.dashboards "labels" "annotations") | toYaml | nindent 2 }}
data: {{- (.Files.Glob "monitoring/dashboards/*.json").AsConfig | nindent 2 }}
{{- end }}
