# A whole platform as manifests: see docs/guides/gitops.md. kubectl applies the files in the order of their names.
# Argo CD applies the objects in the order of their sync waves, beginning with those that have none.
apiVersion: management.loft.sh/v1
kind: User
metadata:
  name: priya
spec:
  displayName: Priya
  email: priya@example.com
---
apiVersion: management.loft.sh/v1
kind: User
metadata:
  name: marco
spec:
  displayName: Marco
  email: marco@example.com
---
apiVersion: management.loft.sh/v1
kind: Team
metadata:
  name: platform
  annotations:
    argocd.argoproj.io/sync-wave: "1"
spec:
  displayName: Platform engineers
  users: [priya]
---
apiVersion: management.loft.sh/v1
kind: Team
metadata:
  name: web
  annotations:
    argocd.argoproj.io/sync-wave: "1"
spec:
  displayName: Web developers
  users: [marco]
