# kube-router's firewall enforces NetworkPolicies. Its router and its service proxy are off.
apiVersion: v1
kind: ServiceAccount
metadata: {name: network-policy, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "hanse:network-policy"}
rules:
  - {apiGroups: [""], resources: [endpoints, namespaces, nodes, pods, services], verbs: [get, list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [get, list, watch]}
  - {apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: "hanse:network-policy"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "hanse:network-policy"}
subjects: [{kind: ServiceAccount, name: network-policy, namespace: kube-system}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: network-policy, namespace: kube-system}
spec:
  selector: {matchLabels: {k8s-app: network-policy}}
  template:
    metadata: {labels: {k8s-app: network-policy}}
    spec:
      serviceAccountName: network-policy
      hostNetwork: true
      containers:
        - name: kube-router
          image: "${IMAGE}"
          args:
            - --run-firewall=true
            - --run-router=false
            - --run-service-proxy=false
            - --enable-cni=false
            - "--service-cluster-ip-range=${SERVICE_CIDR}"
            - --cache-sync-timeout=10m
          env:
            - {name: KUBERNETES_SERVICE_HOST, value: "${API_HOST}"}
            - {name: KUBERNETES_SERVICE_PORT, value: "${API_PORT}"}
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          readinessProbe: {httpGet: {path: /healthz, port: 20244}, periodSeconds: 5, timeoutSeconds: 5}
          securityContext: {capabilities: {add: [NET_ADMIN, NET_RAW]}}
          volumeMounts: [{name: lock, mountPath: /run/xtables.lock}]
      volumes: [{name: lock, hostPath: {path: /run/xtables.lock, type: FileOrCreate}}]
