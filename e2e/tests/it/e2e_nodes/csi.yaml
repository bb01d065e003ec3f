# A mock CSI driver, and a pod with one of its volumes. The node sees the files of this machine, including the driver.
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: mock.hanse.dev}
spec: {attachRequired: true}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: mock}
provisioner: mock.hanse.dev
allowVolumeExpansion: true
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: driver}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, namespace: default, name: default}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: driver}
spec:
  selector: {matchLabels: {app: driver}}
  template:
    metadata: {labels: {app: driver}}
    spec:
      containers:
        - name: driver
          image: localhost/busybox:local
          command: [/csi-mock]
          volumeMounts: [{name: program, mountPath: /csi-mock}, {name: kubelet, mountPath: /var/lib/kubelet}]
      volumes:
        - {name: program, hostPath: {path: "PROGRAM"}}
        - {name: kubelet, hostPath: {path: /var/lib/kubelet}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: disk}
spec:
  storageClassName: mock
  accessModes: [ReadWriteOnce]
  capacity: {storage: 100Gi}
  csi: {driver: mock.hanse.dev, volumeHandle: "1"}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  storageClassName: mock
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 100Gi}}
---
apiVersion: v1
kind: Pod
metadata: {name: db}
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: db
      image: localhost/busybox:local
      command: [sleep, "3600"]
      volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
