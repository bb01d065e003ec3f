# Bash functions that install Hanse from its chart on local clusters, which enforce NetworkPolicies and offer the `pod`
# runtime. xtask/src/e2e/pod.rs fills the directory $dir. Call them in a network namespace of their own.

cluster_script=$(dirname "$(realpath "${BASH_SOURCE[0]}")")/cluster.sh
# The first local node of a network namespace gets this address.
home_address=198.18.0.2
metrics_token=only-for-local-tests

# cluster ACTION NAME [ARGUMENT...]
cluster() { LOCAL_NODE_TOOLS=$dir/host-tools "$cluster_script" "$1" "$dir/clusters/$2" "${@:3}"; }

# on CLUSTER COMMAND...
on() { KUBECONFIG=$dir/clusters/$1/kubeconfig "${@:2}"; }

start_cluster() {
  mkdir -p "$dir/clusters/$1/images"
  ln -sf -t "$dir/clusters/$1/images" "$dir"/{dist/*.oci.tar,control-plane/images/*,addons/images/kube-router.tar}
  cluster start "$1" "$dir"/bin/{hanse,etcd,kubectl} >/dev/null
  cluster run "$1" 'ip route replace 198.18.0.0/24 dev eth0'
}

# Prints the versions that have images as a Helm list, newest first.
kubernetes_versions() {
  echo "{$(ls "$dir/control-plane/images" | grep -oP 'v\K[0-9.]+[0-9]' | sort -Vru | paste -sd,)}"
}

# Installs one server and the agent `local-eu` on the cluster `home`, and logs in.
install_hanse() {
  local cluster_dir=$dir/clusters/home
  local -x KUBECONFIG=$cluster_dir/kubeconfig
  kubectl create namespace hanse
  kubectl label namespace hanse pod-security.kubernetes.io/enforce=restricted
  kubectl -n hanse create secret generic hanse-metrics --from-literal token=$metrics_token
  helm -n hanse install hanse "$dir"/dist/hanse-[0-9]*.tgz --hide-notes -f - \
    --set "agent.pod.kubernetesVersions=$(kubernetes_versions)" <<EOF
externalURL: https://$home_address
addresses: [$home_address]
region: eu
init: true
image: {repository: localhost/hanse}
config: {gateway: {tenant_domain: tenants.hanse.test}}
metrics: {tokenSecret: hanse-metrics}
agent: {rbac: {clusterAccess: true, workloads: true}}
EOF
  kubectl -n hanse patch service hanse hanse-0 --patch "spec: {externalIPs: [$home_address]}"
  kubectl -n hanse rollout status --timeout 5m statefulset/hanse deployment/hanse-local-agent
  kubectl -n hanse get configmap hanse-installation -o jsonpath='{.data.ca\.crt}' >"$dir/ca.crt"
  kubectl -n hanse get secret hanse-admin -o jsonpath='{.data.accessKey}' | base64 -d |
    hanse login "https://$home_address" --ca-file "$dir/ca.crt" --access-key-file -
}
