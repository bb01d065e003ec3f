apiVersion: management.loft.sh/v1
kind: VirtualClusterTemplate
metadata:
  name: production
spec:
  displayName: Production
  description: Two real nodes on this machine, with DNS, network policies, volumes, metrics and a load balancer
  parameters:
    - variable: addresses
      label: Load balancer addresses
      description: Addresses in the network of the nodes that no other tenant cluster uses
      defaultValue: 198.18.0.200-198.18.0.209
  template:
    helmRelease:
      # It does not sleep automatically, because requests to an application do not count as activity.
      values: |
        privateNodes:
          enabled: true
          autoNodes:
            - provider: local
              static:
                - name: workers
                  quantity: 2
        deploy:
          metricsServer:
            enabled: true
          metallb:
            enabled: true
            ipAddressPool:
              addresses:
                - {{ .Values.addresses | quote }}
