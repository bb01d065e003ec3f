{{- $public := fromYaml "ports: [{port: 8443}, {port: 8445, protocol: UDP}]" }}
{{- $raft := fromYaml "ports: [{port: 8444}]" }}
{{- with (.Values.networkPolicy).raftFrom }}
{{- $own := dict "podSelector" (dict "matchLabels" (include "hanse.selector" (list $ "server") | fromYaml)) }}
{{- $_ := set $raft "from" (append . $own) }}
{{- end }}
{{- include "hanse.networkPolicy" (list . "server" .Release.Name (list $public $raft) list) }}
