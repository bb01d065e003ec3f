#!/bin/bash
# Runs an installation and a tenant cluster with two real nodes, in a network namespace with no way out.
#
#   tenant.sh start DIRECTORY IMAGES     Replaces them with new ones. The nodes import the OCI archives in IMAGES.
#   tenant.sh run DIRECTORY COMMAND...   Runs a command in the namespace, with the tenant's kubeconfig.
#   tenant.sh stop DIRECTORY             Removes them, and keeps their logs in DIRECTORY/logs.tar.
#
# It needs root, and hanse and kubectl in DIRECTORY/bin. `start` needs LOCAL_NODE_TOOLS, as filled by addons.sh.
# With RUNTIME=pod, the installation and the control plane run on a local cluster; see installation.sh.
set -euo pipefail

run() { nsenter --net="$dir/net" "$@"; }

start() {
  local images=$1 name join
  stop
  touch "$dir/net"
  unshare --net="$dir/net" ip link set lo up
  echo 'privateNodes: {enabled: true}' >"$dir/vcluster.yaml"
  if [ "${RUNTIME:-}" = pod ]; then
    dir=$dir run bash -euo pipefail -c ". ${installation@Q}; start_cluster home; install_hanse"
    # Pods cannot discover the public issuer, because the gateway has no public certificate.
    echo 'controlPlane: {statefulSet: {highAvailability: {replicas: 2}}, publicIssuer: {enabled: false}}' \
      >>"$dir/vcluster.yaml"
  else
    run hanse up --regions eu --no-tenant
  fi
  [ -z "${KUBE_PROXY_IMAGE:-}" ] || echo "deploy: {kubeProxy: {image: '$KUBE_PROXY_IMAGE'}}" >>"$dir/vcluster.yaml"
  run hanse create conformance --simulated-nodes 0 -f "$dir/vcluster.yaml"
  run hanse connect conformance
  for name in a b; do
    join=$(run hanse node token conformance --node-name "node-$name")
    run "$node" start "$id-$name" <<EOF
set -e
for image in ${images@Q}/*.tar; do ctr --namespace k8s.io images import --no-unpack "\$image"; done
$join
EOF
  done
  for name in a b; do run kubectl wait --for create --timeout 5m "node/node-$name"; done
  run kubectl wait --for condition=Ready --timeout 5m node/node-{a,b}
  run kubectl wait --for 'jsonpath={.status.numberReady}=2' --timeout 5m -n kube-system daemonset/{kube-proxy,coredns}
  run kubectl wait --for condition=Ready --timeout 5m --all-namespaces --all pods
}

stop() {
  if mountpoint --quiet "$dir/net"; then
    # tar fails if a log grows meanwhile.
    (cd "$dir" && shopt -s nullglob && tar -cf logs.tar home/regions/*/{,agent/tenants/*/}log clusters/*/*/log \
      nodes/*/{log,lib/hanse-node/*.log}) || true
  fi
  "$node" stop "$id-a"
  "$node" stop "$id-b"
  cluster stop home
  # Outside the namespace, the same addresses may belong to another installation.
  if [ -d "$HANSE_HOME" ]; then unshare --net hanse down --delete --yes; fi
  if mountpoint --quiet "$dir/net"; then umount "$dir/net"; fi
  rm -rf "$HANSE_CONFIG" "$KUBECONFIG" "$KUBECACHEDIR"
}

[[ $# -ge 2 && $1 =~ ^(start|run|stop)$ ]] || { echo "usage: $0 start|run|stop DIRECTORY [ARGUMENT...]" >&2; exit 1; }
node=$(dirname "$(realpath "$0")")/../examples/nodes/local/local-node.sh
installation=$(dirname "$(realpath "$0")")/../local-cluster/installation.sh
. "$installation"
dir=$(realpath "$2")
# The ID names the nodes' cgroups, so it must be unique on this machine.
id=conformance-$(sha256sum <<<"$dir" | cut -c 1-12)
export HANSE_HOME=$dir/home HANSE_CONFIG=$dir/login.toml KUBECONFIG=$dir/kubeconfig KUBECACHEDIR=$dir/kubectl-cache
export LOCAL_NODE_STATE=$dir/nodes PATH=$dir/bin:$PATH:/usr/sbin:/sbin
unset HANSE_SERVER {HTTP,HTTPS,ALL}_PROXY {http,https,all}_proxy
"$1" "${@:3}"
