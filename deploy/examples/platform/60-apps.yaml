apiVersion: management.loft.sh/v1
kind: AppInstance
metadata:
  name: settings
  namespace: p-shop
  annotations:
    argocd.argoproj.io/sync-wave: "4"
spec:
  owner: {team: web}
  templateRef: {name: shop-settings}
  destination:
    virtualCluster: {name: staging}
