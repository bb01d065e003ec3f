# No test installs this chart. See docs/guides/top.md.
apiVersion: management.loft.sh/v1
kind: App
metadata:
  name: prometheus
spec:
  displayName: Prometheus
  description: Keeps the metrics of the API server, the nodes and the workloads
  recommendedApp: [virtualcluster]
  versions:
    - version: 27.2.0
      defaultNamespace: monitoring
      readme: Prometheus needs a real node and a volume. It scrapes the pods that have `prometheus.io/scrape=true`.
      parameters:
        - variable: server.retention
          label: Retention
          description: Time for which samples are kept
          defaultValue: 15d
        - variable: server.persistentVolume.size
          label: Volume size
          description: Size of the volume for the samples
          defaultValue: 8Gi
      config:
        chart: {name: prometheus, version: 27.2.0, repoURL: "https://prometheus-community.github.io/helm-charts"}
        values: |
          server:
            fullnameOverride: prometheus-server
            resources:
              requests: {cpu: 100m, memory: 512Mi}
          alertmanager: {enabled: false}
          prometheus-pushgateway: {enabled: false}
          # It needs the network and the files of its node, which shared nodes do not allow.
          prometheus-node-exporter: {enabled: false}
