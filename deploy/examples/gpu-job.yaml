# A job that needs one GPU. In a tenant cluster with a dynamic pool, a node is provisioned for it, and released after it
# has completed.
apiVersion: batch/v1
kind: Job
metadata:
  name: gpu-job
spec:
  backoffLimit: 2
  ttlSecondsAfterFinished: 600
  template:
    metadata:
      annotations:
        # The node is not consolidated or drained while the pod runs.
        karpenter.sh/do-not-disrupt: "true"
        # A simulated node runs no container, and completes the pod after this time. Real nodes ignore it.
        hanse.dev/simulated-duration: 20s
    spec:
      restartPolicy: Never
      tolerations:
        - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
      containers:
        - name: train
          image: nvidia/cuda:12.6.3-base-ubuntu24.04
          command: [nvidia-smi]
          resources:
            requests: {cpu: "2", memory: 8Gi}
            limits: {nvidia.com/gpu: 1}
