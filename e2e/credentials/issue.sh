#!/bin/bash
# Creates a Secret in the current tenant cluster, and saves its CA, a token, a token from a Secret and a client
# certificate in the working directory.
set -euo pipefail

kubectl create secret generic kept --from-literal=value=marker
kubectl create serviceaccount robot
kubectl create clusterrolebinding robot --clusterrole cluster-admin --user robot --serviceaccount default:robot
kubectl create token robot > old.token
openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=robot -keyout old.key -out old.csr
kubectl apply -f - <<YAML
apiVersion: certificates.k8s.io/v1
kind: CertificateSigningRequest
metadata: {name: robot}
spec:
  request: $(base64 < old.csr | tr -d '\n')
  signerName: kubernetes.io/kube-apiserver-client
  usages: [client auth]
---
apiVersion: v1
kind: Secret
metadata: {name: legacy, annotations: {kubernetes.io/service-account.name: robot}}
type: kubernetes.io/service-account-token
YAML
kubectl certificate approve robot
kubectl wait csr/robot --for 'jsonpath={.status.certificate}' --timeout 2m
kubectl get csr robot -o 'jsonpath={.status.certificate}' | base64 -d > old.crt
kubectl wait secret/legacy --for 'jsonpath={.data.token}' --timeout 2m
kubectl get secret legacy -o 'jsonpath={.data.token}' | base64 -d > legacy.token
kubectl get secret legacy -o 'jsonpath={.data.ca\.crt}' | base64 -d > old-ca.crt
