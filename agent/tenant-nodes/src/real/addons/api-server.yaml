# What every tenant cluster with real nodes needs.
apiVersion: v1
kind: Namespace
metadata: {name: kube-system, labels: {pod-security.kubernetes.io/enforce: privileged}}
---
# The `kubernetes` Service points at `hanse node`.
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: kubernetes, namespace: default, labels: {kubernetes.io/service-name: kubernetes}}
addressType: IPv4
endpoints: [{addresses: ["${API_HOST}"], conditions: {ready: true}}]
ports:
- name: https
  protocol: TCP
  port: ${API_PORT}
---
# Some clients still read this deprecated kind.
apiVersion: v1
kind: Endpoints
metadata: {name: kubernetes, namespace: default, labels: {endpointslice.kubernetes.io/skip-mirror: "true"}}
subsets:
- addresses: [{ip: "${API_HOST}"}]
  ports:
  - name: https
    protocol: TCP
    port: ${API_PORT}
