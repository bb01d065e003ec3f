{{- $agent := dict "name" .Release.Name "Release" .Release "Chart" .Chart "Capabilities" .Capabilities }}
{{- $_ := set $agent "Values" .Values }}
{{- include "hanse.agent" (set $agent "identifyCluster" true) }}
