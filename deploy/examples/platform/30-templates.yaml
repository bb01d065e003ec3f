apiVersion: management.loft.sh/v1
kind: VirtualClusterTemplate
metadata:
  name: environment
  annotations:
    argocd.argoproj.io/sync-wave: "1"
spec:
  displayName: Environment
  description: Nodes on demand, and sleep after two hours of inactivity
  versions:
    - version: 1.0.0
      parameters:
        - {variable: nodes, label: Maximum nodes, type: number, defaultValue: "3", min: 1, max: 10, required: false}
      template:
        instanceTemplate:
          metadata:
            labels:
              loft.sh/import-argocd: "true"
        helmRelease:
          values: |
            sleep:
              auto:
                afterInactivity: 2h
            privateNodes:
              enabled: true
              autoNodes:
                - provider: lab
                  dynamic:
                    - name: workers
                      limits:
                        nodes: {{ .Values.nodes }}
---
apiVersion: management.loft.sh/v1
kind: App
metadata:
  name: shop-settings
spec:
  description: Settings of the shop
  defaultNamespace: default
  config:
    manifests: |
      apiVersion: v1
      kind: ConfigMap
      metadata:
        name: shop-settings
      data:
        currency: EUR
