# Lets Argo CD apply ../platform/ to the management API: see docs/guides/gitops.md.
apiVersion: argoproj.io/v1alpha1
kind: Application
metadata:
  name: platform
  namespace: argocd
spec:
  project: default
  source:
    repoURL: REPOSITORY
    path: deploy/examples/platform
  destination:
    name: hanse
  syncPolicy:
    automated: {selfHeal: true}
    syncOptions: [ServerSideApply=true]
