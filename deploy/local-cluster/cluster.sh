#!/bin/bash
# Runs a real single-node Kubernetes cluster in namespaces of this machine, for `cargo xtask up --with-kubernetes` and
# for tests. It needs root, and is not a sandbox: see local-node.sh.
#
#   cluster.sh start DIRECTORY PROGRAM...   Starts an empty cluster, unless it runs. The programs are put on its PATH,
#                                           and must include hanse, etcd and kubectl.
#   cluster.sh run DIRECTORY SCRIPT         Runs a Bash script on the node, for at most six minutes.
#   cluster.sh context DIRECTORY NAME       Adds the administrator's context to the caller's kubeconfig.
#   cluster.sh stop DIRECTORY               Kills the cluster, and removes its data and that context.
#
# `start` needs LOCAL_NODE_TOOLS, as local-node.sh does, and takes the control plane from the directory of that kubelet.
# It imports the OCI archives in DIRECTORY/images. boot.sh describes the other files that DIRECTORY may have.
set -euo pipefail

fail() {
  echo "cluster: $*" >&2
  exit 1
}

node() { LOCAL_NODE_STATE=$dir "$here/../examples/nodes/local/local-node.sh" "$1" "$id"; }

start() {
  local kubelet image
  # A link may point elsewhere while the cluster still runs.
  LOCAL_NODE_TOOLS=$(realpath "$LOCAL_NODE_TOOLS")
  kubelet=$(realpath "$LOCAL_NODE_TOOLS/bin/kubelet")
  mkdir -p "$dir/bin"
  ln -sf -t "$dir/bin" "$@" "$LOCAL_NODE_TOOLS/bin/ctr" \
    "${kubelet%/*}"/kube{adm,-apiserver,-controller-manager,-scheduler}
  touch "$dir/zone"
  node start <<<"bash ${here@Q}/boot.sh ${dir@Q}"
  for image in "$dir"/images/*.tar; do
    if [ -e "$image" ]; then run "ctr --namespace k8s.io images import ${image@Q}"; fi
  done
}

run() {
  if [ ! -d "$dir/$id" ] || flock --nonblock "$dir/$id/lock" true; then fail "the cluster in $dir is not running"; fi
  nsenter --target "$(<"$dir/$id/pid")" --mount --net --pid --uts \
    env --ignore-environment --chdir "$dir" PATH="$PATH" HOME="$dir" KUBECONFIG="$dir/kubeconfig" \
    timeout 6m bash -eo pipefail -c "$1"
}

# Prints the name of the cluster of a context, if the context exists.
cluster_of() {
  kubectl config view --output "jsonpath={.contexts[?(@.name == '$1')].context.cluster}" 2>/dev/null || true
}

field() { awk -v key="$1:" '$1 == key { print $2 }' "$dir/kubeconfig"; }

context() {
  local name=$1 file
  [[ $(cluster_of "$name") =~ ^(|$id)$ ]] || fail "your kubeconfig already has a context $name; choose another name"
  for file in certificate-authority client-certificate client-key; do
    field "$file-data" | base64 --decode | install -m 600 /dev/stdin "$dir/$file"
  done
  kubectl config set-cluster "$id" --embed-certs --server "$(field server)" \
    --certificate-authority "$dir/certificate-authority"
  kubectl config set-credentials "$id" --embed-certs --client-certificate "$dir/client-certificate" \
    --client-key "$dir/client-key"
  kubectl config set-context "$name" --cluster "$id" --user "$id"
  echo "$name" >"$dir/context"
}

stop() {
  node stop
  if [ -e "$dir/context" ] && [ "$(cluster_of "$(<"$dir/context")")" = "$id" ]; then
    kubectl config delete-context "$(<"$dir/context")"
    kubectl config delete-cluster "$id"
    kubectl config delete-user "$id"
  fi
}

[[ $# -ge 2 && $1 =~ ^(start|run|context|stop)$ ]] || fail "usage: $0 start|run|context|stop DIRECTORY [ARGUMENT...]"
here=$(dirname "$(realpath "$0")")
dir=$(realpath -m "$2")
# The ID names the node's cgroup, so it must be unique on this machine.
id=local-$(sha256sum <<<"$dir" | cut -c 1-12)
PATH=$dir/bin:/usr/bin:/bin:/usr/sbin:/sbin
"$1" "${@:3}"
