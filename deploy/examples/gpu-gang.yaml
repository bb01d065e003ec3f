# A distributed job with two workers. It gets both of its nodes, in one zone, or neither.
apiVersion: batch/v1
kind: Job
metadata:
  name: gpu-gang
spec:
  completionMode: Indexed
  completions: 2
  parallelism: 2
  backoffLimit: 0
  ttlSecondsAfterFinished: 600
  template:
    metadata:
      labels: {app: gpu-gang}
      annotations:
        hanse.dev/gang-name: gpu-gang
        # The number of pods that run together. It must equal `parallelism`.
        hanse.dev/gang-size: "2"
        # What the nodes share: `zone`, or `nvlink` for one NVLink domain.
        hanse.dev/gang-topology: zone
        karpenter.sh/do-not-disrupt: "true"
        # A simulated node runs no container, and completes the pod after this time. Real nodes ignore it.
        hanse.dev/simulated-duration: 60s
    spec:
      restartPolicy: Never
      tolerations:
        - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
      affinity:
        # One worker per node.
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: gpu-gang}
      containers:
        - name: worker
          image: nvidia/cuda:12.6.3-base-ubuntu24.04
          command: [nvidia-smi]
          resources:
            requests: {cpu: "8", memory: 32Gi}
            limits: {nvidia.com/gpu: 4}
