# A DRA driver for fake GPUs, and a pod that claims two of them.
apiVersion: v1
kind: ServiceAccount
metadata: {name: dra-driver, namespace: gpu-operator}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: dra-driver}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, name: dra-driver, namespace: gpu-operator}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: dra-driver, namespace: gpu-operator}
spec:
  selector:
    matchLabels: {app: dra-driver}
  template:
    metadata:
      labels: {app: dra-driver}
    spec:
      serviceAccountName: dra-driver
      nodeSelector: {hanse.dev/gpu-model: dra}
      tolerations: [{key: dra}]
      containers:
        - name: driver
          image: localhost/fake-gpu:local
          command: [fake-gpu, dra]
          env: [{name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          volumeMounts: [{name: kubelet, mountPath: /var/lib/kubelet}, {name: cdi, mountPath: /run/cdi}]
      volumes:
        - {name: kubelet, hostPath: {path: /var/lib/kubelet}}
        - {name: cdi, hostPath: {path: /run/cdi, type: DirectoryOrCreate}}
---
apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: {name: gpu.nvidia.com}
spec:
  selectors:
    - cel: {expression: "device.driver == 'gpu.nvidia.com' && device.attributes['gpu.nvidia.com'].type == 'gpu'"}
---
apiVersion: resource.k8s.io/v1
kind: ResourceClaimTemplate
metadata: {name: two-gpus}
spec:
  spec:
    devices:
      requests: [{name: gpu, exactly: {deviceClassName: gpu.nvidia.com, count: 2}}]
---
apiVersion: v1
kind: Pod
metadata: {name: inference}
spec:
  terminationGracePeriodSeconds: 1
  tolerations: [{key: dra}]
  resourceClaims: [{name: gpus, resourceClaimTemplateName: two-gpus}]
  containers:
    - name: main
      image: localhost/busybox:local
      command: [sh, -ec, "head -c1 /dev/nvidia* >/dev/null; echo /dev/nvidia*; sleep 1d"]
      resources: {claims: [{name: gpus}]}
