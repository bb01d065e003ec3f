# Flannel routes between nodes with VXLAN. The standard bridge plugin connects the pods of each node.
apiVersion: v1
kind: ServiceAccount
metadata: {name: flannel, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "hanse:flannel"}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [nodes/status], verbs: [patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: "hanse:flannel"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "hanse:flannel"}
subjects: [{kind: ServiceAccount, name: flannel, namespace: kube-system}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: flannel, namespace: kube-system}
data:
  net-conf.json: |
    {"Network": "${POD_CIDR}", "EnableNFTables": true, "Backend": {"Type": "vxlan"}}
  # The node becomes ready when this file appears, so no pod starts before Flannel has set up the node.
  install-cni.sh: |
    until [ -e /run/flannel/subnet.env ]; do sleep 0.2; done
    . /run/flannel/subnet.env
    # Flannel reports the first usable address of the node's range.
    subnet=$(echo "$FLANNEL_SUBNET" | awk -F '[./]' '{ print $1 "." $2 "." $3 "." ($4 - 1) "/" $5 }')
    cat >/etc/cni/net.d/.flannel <<EOF
    {"cniVersion": "1.0.0", "name": "cbr0", "plugins": [{
      "type": "bridge", "mtu": $FLANNEL_MTU, "isDefaultGateway": true, "forceAddress": true, "hairpinMode": true,
      "ipam": {"type": "host-local", "ranges": [[{"subnet": "$subnet"}]]}
    }, {"type": "portmap", "capabilities": {"portMappings": true}}]}
    EOF
    mv /etc/cni/net.d/.flannel /etc/cni/net.d/10-flannel.conflist
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: flannel, namespace: kube-system}
spec:
  selector: {matchLabels: {k8s-app: flannel}}
  template:
    metadata: {labels: {k8s-app: flannel}}
    spec:
      serviceAccountName: flannel
      hostNetwork: true
      containers:
        - name: flannel
          image: "${IMAGE}"
          command:
            - sh
            - -c
            - sh -e /etc/kube-flannel/install-cni.sh & exec /opt/bin/flanneld --ip-masq --kube-subnet-mgr
          env:
            - {name: KUBERNETES_SERVICE_HOST, value: "${API_HOST}"}
            - {name: KUBERNETES_SERVICE_PORT, value: "${API_PORT}"}
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          startupProbe:
            exec: {command: [ls, /run/flannel/subnet.env, /etc/cni/net.d/10-flannel.conflist]}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 300
          securityContext: {capabilities: {add: [NET_ADMIN, NET_RAW]}}
          volumeMounts:
            - {name: config, mountPath: /etc/kube-flannel}
            - {name: networks, mountPath: /etc/cni/net.d}
      volumes:
        - {name: config, configMap: {name: flannel}}
        - {name: networks, hostPath: {path: /etc/cni/net.d, type: DirectoryOrCreate}}
