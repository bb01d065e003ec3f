{{- $selector := include "hanse.selector" (list . "server") | fromYaml }}
{{- /* Running servers need no restart when a server is added, or when the way to join changes. */}}
{{- $settings := list .Values.externalURL .Values.config .Values.agent.enabled .Values.agent.cluster }}
{{- $settings = append $settings (.Values.kms).socket }}
{{- $kmsMount := dict }}
{{- if (.Values.kms).plugin }}
{{- $kmsMount = dict "name" "kms" "mountPath" (required "kms.plugin needs kms.socket" .Values.kms.socket | dir) }}
{{- end }}
{{- $checksum := dict "hanse.dev/settings-checksum" (toJson $settings | sha256sum) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "hanse.metadata" (list . "server" .Release.Name) | nindent 2 }}
spec:
  replicas: {{ len .Values.addresses }}
  serviceName: {{ .Release.Name }}
  # A server is not ready without a majority, so none may wait for another. Updates still replace one at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: {{ toJson $selector }}
  template:
    metadata:
      labels: {{ merge dict $selector .Values.podLabels | toJson }}
      annotations: {{ merge $checksum .Values.podAnnotations | toJson }}
    spec:
      serviceAccountName: {{ .Release.Name }}
      # Makes the pause container reap the processes that a run of OpenTofu leaves behind.
      shareProcessNamespace: true
      terminationGracePeriodSeconds: {{ add 60 (dig "gateway" "shutdown_delay_seconds" 0 .Values.config) }}
      {{- include "hanse.pod" . | nindent 6 }}
      {{- if not .Values.affinity }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {{ toJson $selector }}}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector: {matchLabels: {{ toJson $selector }}}
      {{- end }}
      containers:
        - name: server
          {{- include "hanse.container" . | nindent 10 }}
          args: [server, pod, --index=$(POD_INDEX){{ if .Values.maintenance }}, --maintenance{{ end }}]
          env:
            - name: POD_INDEX
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: https, containerPort: 8443}
            - {name: raft, containerPort: 8444}
            - {name: tunnel, containerPort: 8445, protocol: UDP}
            {{- if .Values.metrics.enabled }}
            - {name: metrics, containerPort: 8447}
            {{- end }}
          {{- if not .Values.maintenance }}
          # A starting server may wait ten minutes for its peers.
          startupProbe:
            httpGet: {path: /livez, port: https, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 450
          livenessProbe:
            httpGet: {path: /livez, port: https, scheme: HTTPS}
            timeoutSeconds: 10
            failureThreshold: 6
          {{- end }}
          # The threshold is longer than an election, during which no server is ready.
          readinessProbe:
            httpGet: {path: {{ $.Values.readinessPath | default "/readyz" | quote }}, port: https, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 4
          volumeMounts:
            - {name: data, mountPath: /var/lib/hanse}
            - {name: tmp, mountPath: /tmp}
            - {name: release, mountPath: /etc/hanse/release, readOnly: true}
            - {name: join, mountPath: /etc/hanse/join, readOnly: true}
            {{- if .Values.tls.existingSecret }}
            - {name: tls, mountPath: /etc/hanse/tls, readOnly: true}
            {{- end }}
            {{- if and .Values.metrics.enabled .Values.metrics.tokenSecret }}
            - {name: metrics, mountPath: /etc/hanse/metrics, readOnly: true}
            {{- end }}
            {{- with $kmsMount }}
            - {{ toJson . }}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
        {{- with (.Values.kms).plugin }}
        {{- $security := dict "allowPrivilegeEscalation" false "capabilities" (dict "drop" (list "ALL")) }}
        {{- $mounts := append (.volumeMounts | default list) $kmsMount }}
        {{- $own := dict "name" "kms-plugin" "volumeMounts" $mounts }}
        - {{ merge $own (deepCopy .) (dict "securityContext" $security) | toJson }}
        {{- end }}
      volumes:
        - name: tmp
          emptyDir: {}
        - name: release
          configMap: {name: {{ .Release.Name }}}
        - name: join
          projected:
            defaultMode: 0440
            sources:
              - secret: {name: {{ quote .Values.join.tokenSecret }}, optional: true}
              - secret: {name: {{ .Release.Name }}-join-token, optional: true}
        {{- with .Values.tls.existingSecret }}
        - name: tls
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
        {{- if and .Values.metrics.enabled .Values.metrics.tokenSecret }}
        - name: metrics
          secret: {secretName: {{ quote .Values.metrics.tokenSecret }}, defaultMode: 0440}
        {{- end }}
        {{- if $kmsMount }}
        - name: kms
          emptyDir: {}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ .Values.persistence.size | quote }}}}
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
