apiVersion: management.loft.sh/v1
kind: Project
metadata:
  name: shop
  annotations:
    argocd.argoproj.io/sync-wave: "2"
spec:
  displayName: Shop
  placementPolicy: patient
  members:
    - {kind: Team, name: platform, clusterRole: loft-management-project-admin}
    - {kind: Team, name: web, clusterRole: loft-management-project-user}
  allowedClusters:
    - name: "*"
  allowedTemplates:
    - {kind: VirtualClusterTemplate, name: environment, isDefault: true}
  allowedNodeTypes:
    - name: lab.*
  defaultNodeProfile: shop
  quotas:
    project: {virtualclusterinstances: "10"}
    user: {virtualclusterinstances: "3"}
  argoCD:
    enabled: true
    virtualClusterInstance: tools
    namespace: argocd
