image: docker.io/library/busybox:1.37.0
web:
  minReplicas: 2
  maxReplicas: 4
database:
  storage: 100Mi
