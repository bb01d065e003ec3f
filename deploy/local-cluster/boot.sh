#!/bin/bash
# Turns a node of local-node.sh into a cluster. It runs inside the node, and returns when pods can be created.
#
#   boot.sh DIRECTORY
#
# It needs etcd, kubeadm, kubectl and the programs of the control plane on PATH, and writes DIRECTORY/kubeconfig.
# Each line of DIRECTORY/zone has a DNS name and the NAMESPACE/NAME of a Service of type LoadBalancer.
# If DIRECTORY/charts exists, pods can read its files at http://charts.hanse.test.
# If DIRECTORY/images has kube-router.tar from addons.sh, NetworkPolicies are enforced.
set -euo pipefail
dir=$1
pki=/etc/kubernetes/pki
export KUBECONFIG=/etc/kubernetes/super-admin.conf HOME=/run
read -r _ _ gateway _ < <(ip route show default)
read -r _ _ _ _ address _ < <(ip route get "$gateway")
# Clusters that run at the same time get different ranges, so nothing can rely on a Service keeping its address.
services=10.96.${address##*.}.0/24

# Repeats a command until it succeeds, for at least two minutes.
wait_for() {
  for _ in {1..240}; do
    if "$@" >/dev/null 2>&1; then return; fi
    sleep 0.5
  done
  "$@"
}

spawn() { "$@" >"/var/log/$1.log" 2>&1 & }

# Services need a default route. This one leads nowhere, so only loopback addresses of the machine are reachable.
close_network() {
  ip link add nowhere up type bridge
  ip route replace default dev nowhere src "$address"
  ip route flush dev eth0
  ip route add "$gateway" dev eth0
  ip route add 127.0.0.0/8 via "$gateway"
}

# The servers of `hanse up` listen on loopback addresses of the machine. This CNI plugin routes those addresses out of
# each pod, except for 127.0.0.1.
route_loopback_from_pods() {
  cp -r "$LOCAL_NODE_TOOLS/cni" /run/cni-plugins
  install /dev/stdin /run/cni-plugins/route-loopback <<'EOF'
#!/bin/sh -e
cat >/dev/null
[ "$CNI_COMMAND" = ADD ] || exit 0
nsenter --net="$CNI_NETNS" sh -ec '
  echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet
  ip link set lo up
  ip route delete table local local 127.0.0.0/8'
echo '{"cniVersion": "1.0.0"}'
EOF
  mount --bind /run/cni-plugins "$LOCAL_NODE_TOOLS/cni"
  sed -i 's/"plugins": \[/&{"type": "route-loopback"}, /' /etc/cni/template
  echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet
  ctr --namespace k8s.io run --rm --net-host --privileged --cgroup '' localhost/kube-proxy:local masquerade nft '
    add table ip machine
    add chain ip machine out { type nat hook postrouting priority srcnat; }
    add rule ip machine out oifname eth0 masquerade'
}

start_control_plane() {
  cat >/run/kubeadm.yaml <<EOF
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: $address}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $(kubeadm version --output short)
networking: {serviceSubnet: $services}
encryptionAlgorithm: ECDSA-P256
EOF
  kubeadm init phase certs all --config /run/kubeadm.yaml >/dev/null
  kubeadm init phase kubeconfig all --config /run/kubeadm.yaml >/dev/null
  spawn etcd --data-dir /var/lib/etcd --unsafe-no-fsync
  spawn kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$address" \
    --service-cluster-ip-range "$services" --authorization-mode Node,RBAC --allow-privileged \
    --client-ca-file $pki/ca.crt --tls-cert-file $pki/apiserver.crt --tls-private-key-file $pki/apiserver.key \
    --service-account-issuer https://kubernetes.default.svc --service-account-key-file $pki/sa.pub \
    --service-account-signing-key-file $pki/sa.key --kubelet-preferred-address-types InternalIP \
    --kubelet-client-certificate $pki/apiserver-kubelet-client.crt --kubelet-client-key $pki/apiserver-kubelet-client.key
  wait_for kubectl get --raw /readyz
  local flags=(--kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 --kube-api-qps 300)
  spawn kube-controller-manager "${flags[@]}" --root-ca-file $pki/ca.crt \
    --service-account-private-key-file $pki/sa.key --allocate-node-cidrs --cluster-cidr 10.244.0.0/16
  spawn kube-scheduler "${flags[@]}"
}

# Writes a static pod that runs the image of the same name with a command, which is a YAML list.
static_pod() {
  install -D /dev/stdin "/etc/kubernetes/manifests/$1.yaml" <<EOF
apiVersion: v1
kind: Pod
metadata: {name: $1, namespace: kube-system}
spec:
  hostNetwork: true
  volumes: [{name: config, hostPath: {path: /etc/kubernetes}}]
  containers:
    - name: $1
      image: localhost/$1:local
      command: $2
      securityContext: {privileged: true}
      volumeMounts: [{name: config, mountPath: /etc/kubernetes}]
EOF
}

start_node() {
  mkdir -p /etc/kubernetes/hosts
  static_pod kube-proxy "[/usr/local/bin/kube-proxy, --kubeconfig=$KUBECONFIG, --proxy-mode=nftables, --masquerade-all,
        --conntrack-tcp-timeout-established=0, --conntrack-tcp-timeout-close-wait=0]"
  static_pod dnsmasq "[dnsmasq, --no-daemon, --no-resolv, --no-hosts, '--local=/#/', --hostsdir=/etc/kubernetes/hosts]"
  if [ -e "$dir/images/kube-router.tar" ]; then
    ctr --namespace k8s.io images import --index-name localhost/kube-router:local "$dir/images/kube-router.tar"
    static_pod kube-router "[/usr/local/bin/kube-router, --kubeconfig=$KUBECONFIG, --run-router=false,
        --run-service-proxy=false, --enable-cni=false, --service-cluster-ip-range=$services]"
  fi
  if [ -d "$dir/charts" ]; then
    mkdir /etc/kubernetes/charts
    mount --bind "$dir/charts" /etc/kubernetes/charts
    static_pod busybox "[httpd, -f, -h, /etc/kubernetes/charts]"
    echo "$address charts.hanse.test" >/etc/kubernetes/hosts/charts
  fi
  cat >/run/kubelet.yaml <<EOF
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: $pki/ca.crt}}
authorization: {mode: AlwaysAllow}
staticPodPath: /etc/kubernetes/manifests
clusterDNS: [$address]
clusterDomain: cluster.local
failSwapOn: false
nodeStatusUpdateFrequency: 2s
syncFrequency: 5s
EOF
  spawn kubelet --config /run/kubelet.yaml --config-dir /var/lib/hanse-node/kubelet.conf.d \
    --kubeconfig /etc/kubernetes/kubelet.conf --node-ip "$address"
}

# Prints the given fields of an object whenever it changes.
follow() {
  while true; do kubectl get "$1" --all-namespaces --watch --output "jsonpath=$2{'\n'}" || sleep 1; done
}

# Gives each new claim an empty hostPath volume.
provision_volumes() {
  follow pvc '{.metadata.namespace} {.metadata.name} {.metadata.uid} {.spec.resources.requests.storage}' |
    while read -r namespace name uid size; do
      if [ -d "/var/lib/volumes/$uid" ]; then continue; fi
      install -d -m 777 "/var/lib/volumes/$uid"
      kubectl create --validate=false --filename - <<EOF
apiVersion: v1
kind: PersistentVolume
metadata: {name: pvc-$uid, annotations: {pv.kubernetes.io/provisioned-by: hanse.dev/local}}
spec:
  storageClassName: local
  accessModes: [ReadWriteOnce]
  capacity: {storage: $size}
  claimRef: {namespace: $namespace, name: $name, uid: $uid}
  hostPath: {path: /var/lib/volumes/$uid}
EOF
    done
}

# Gives each Service of type LoadBalancer an address, which kube-proxy serves, and its names from the zone.
provision_load_balancers() {
  follow services '{.metadata.namespace} {.metadata.name} {.spec.type} {.spec.clusterIP} {.status..ip}' |
    while read -r namespace name type cluster_ip assigned; do
      if [ "$type" != LoadBalancer ] || [ -n "$assigned" ]; then continue; fi
      local ip=10.97.${cluster_ip#10.96.}
      kubectl --namespace "$namespace" patch service "$name" --subresource status \
        --patch "status: {loadBalancer: {ingress: [{ip: $ip}]}}" --type merge || continue
      awk -v service="$namespace/$name" -v ip="$ip" '$2 == service { print ip, $1 }' "$dir/zone" \
        >"/etc/kubernetes/hosts/$namespace.$name"
    done
}

# Gives each Service with a cluster IP its name in the cluster's domain.
publish_services() {
  follow services '{.metadata.name}.{.metadata.namespace}.svc.cluster.local {.spec.clusterIP}' |
    while read -r name ip; do
      if [[ $ip = 10.* ]]; then echo "$ip $name" >"/etc/kubernetes/hosts/$name"; fi
    done
}

start_control_plane
close_network
route_loopback_from_pods
start_node
spawn publish_services
kubectl create --validate=false --filename - <<EOF
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
EOF
spawn provision_volumes
spawn provision_load_balancers
wait_for kubectl get serviceaccount default
wait_for kubectl wait --for condition=Ready --timeout 0 node/local-node
install -m 600 "$KUBECONFIG" "$dir/kubeconfig"
