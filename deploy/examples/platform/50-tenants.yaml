# The tenant cluster for Argo CD. It receives the keys of the others, so it belongs to the project's administrators.
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: tools
  namespace: p-shop
  annotations:
    argocd.argoproj.io/sync-wave: "3"
spec:
  owner: {team: platform}
  template:
    objects: |
      apiVersion: v1
      kind: Namespace
      metadata:
        name: argocd
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata:
  name: staging
  namespace: p-shop
  annotations:
    argocd.argoproj.io/sync-wave: "3"
spec:
  owner: {team: web}
  templateRef: {name: environment, version: 1.x.x, syncOnce: false}
  parameters: |
    nodes: 5
