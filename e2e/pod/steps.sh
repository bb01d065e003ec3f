#!/bin/bash
# The suite of the `pod` runtime. It runs in a network namespace with no way out. `cargo xtask e2e pod` fills DIRECTORY.
#
#   steps.sh DIRECTORY all [LAST]       Runs the steps on new clusters. With LAST, it ends there and keeps them running.
#   steps.sh DIRECTORY run COMMAND...   Runs one step, or any other command, against the running clusters.
#   steps.sh DIRECTORY stop             Removes the clusters and nodes.
set -euo pipefail
shopt -s inherit_errexit nullglob
steps=(start_home install_hanse delegate start_cloud run_gpu_job rotate_credentials share_traffic delete_agents
  kill_agents delete_replicas kill_replica add_machine_host compare_startup fail_over_to_process move_back drain_host
  miss_image upgrade reject_arguments deny_egress enforce_policy use_host_name sleep_and_wake restore restore_backup
  clone undelete change_owner enforce_quota run_out_of_memory start_lab add_standby move_to_lab lose_cluster
  delete_tenant)

fail() { echo "error: $*" >&2 && return 1; }

# matches PATTERN COMMAND...
#
# Checks the output of a command, which may fail.
matches() {
  local output
  output=$("${@:2}" 2>&1) || true
  grep -Em1 -- "$1" <<<"$output" || fail "expected /$1/ from \`${*:2}\`, but got: $(tail -n 40 <<<"$output")"
}

# Repeats a command until it succeeds, for at most five minutes.
eventually() {
  local deadline=$((SECONDS + 300))
  until "$@" 2>/dev/null; do
    if ((SECONDS > deadline)); then "$@" && return || return; fi
    sleep 1
  done
}

# Prints a measurement, which the end of the suite repeats.
figure() { echo "$* (load average $(cut -d' ' -f1 /proc/loadavg))" | tee -a figures; }

# The API servers: of the host cluster, of Hanse, and of two tenant clusters.
home() { on home kubectl "$@"; }
management() { kubectl --context hanse_management --namespace p-default "$@"; }
train() { kubectl --context hanse_train_default "$@"; }
other() { kubectl --context hanse_other_default "$@"; }

# field TENANT JSONPATH
field() { management get vci "$1" -o "jsonpath=$2"; }

namespace_of() { home get namespaces -l "hanse.dev/owner-uid=$(field "$1" '{.metadata.uid}')" -o name | cut -d/ -f2; }

# Runs kubectl in the host namespace of a tenant cluster.
host_of() { home --namespace "$(namespace_of "$1")" "${@:2}"; }

# Prints the address of one control plane pod of a tenant cluster.
replica_address() { host_of "$1" get pods -o jsonpath='{.items[0].status.podIP}'; }

# Prints the process ID, on the node, of the container with this ID.
pid_of() { cluster run home "cat /run/containerd/io.containerd.runtime.v2.task/k8s.io/${1#*//}/init.pid"; }

# Prints the process ID of the API server at `replica_address`.
replica_pid() {
  local path='{.items[0]..containerStatuses[?(@.name=="kube-apiserver")].containerID}'
  pid_of "$(host_of "$1" get pods -o "jsonpath=$path")"
}

# These print the names of the agent's pods.
agents() { home -n hanse get pods -l app.kubernetes.io/component=agent -o name | cut -d/ -f2; }
leader() { home -n hanse get lease hanse-local-agent -o jsonpath='{..holderIdentity}' | grep -xF "$(agents)"; }
follower() { agents | grep -vxF "$(leader)"; }

# agent_field POD JSONPATH
agent_field() { home -n hanse get pod "$1" -o "jsonpath=$2"; }
agent_pid() { pid_of "$(agent_field "$1" '{.status.containerStatuses[0].containerID}')"; }

wait_for_replicas() {
  host_of train rollout status --timeout 5m deployment/control-plane >/dev/null
  eventually matches '^pod 2$' field train '{.status.runtime} {.status.readyReplicas}'
}

# create TENANT [FLAG...]
create() { hanse create "$@" -f <(echo 'privateNodes: {enabled: true}'); }

start_home() { start_cluster home; }

# The region reconciles this tenant cluster. The deletion takes it back.
delegate() {
  hanse connect --management
  hanse store-group create eu-local --region eu
  eventually matches '^[0-9]' management get cluster local-eu -o jsonpath='{.status.agentVersion}'
  create other --region eu --store regional
  hanse connect other
  other create configmap data
  for action in delay_follower 'delete_agent leader' sleep_and_wake 'hanse delete other --purge --yes'; do
    eventually matches '^pod [0-9]+$' field other '{.status.runtime} {.status.store.delegation.group}'
    $action
  done
}

# Handles a CGI request to start or stop a machine. Its image has a device plugin for fake GPUs.
machine_api() {
  { head -c "${CONTENT_LENGTH:-0}" && echo $'\nuntil fake-gpu; do sleep 1; done >/var/log/gpu.log 2>&1 &'; } >user-data
  LOCAL_NODE_TOOLS=$dir/run/machine "$nodes/local-node.sh" "$QUERY_STRING" "${PATH_INFO#/}" <user-data >&2
  printf 'Status: 200 OK\r\n\r\n'
}

start_cloud() {
  out=$dir/run/machine
  mkdir -p "$out/images"
  ln -sf -t "$out" "$dir"/addons/{bin,cni,portmap,versions}
  ln -sf -t "$out/images" "$dir"/addons/images/{pause,busybox,kube-proxy,flannel,kube-router,coredns,local-path}.tar
  . "$nodes/oci.sh"
  add_program "$work/cuda" "$dir/control-plane/busybox" /bin/busybox
  install /dev/stdin "$work/cuda/bin/nvidia-smi" <<<$'#!/bin/busybox sh\nbusybox ls /dev/nvidia*'
  image cuda null docker.io/nvidia/cuda:12.6.3-base-ubuntu24.04
  install -D /dev/stdin cloud/cgi-bin/machines <<<$'#!/bin/bash\n'"exec ${script@Q} ${dir@Q} machine_api"
  setsid --fork "$dir/control-plane/busybox" httpd -f -p 198.18.0.1:443 -h cloud &>cloud.log
  hanse connect --management
  management apply -f "$repo/e2e/pod/provider.yaml"
  hanse project update default --allow-node-types 'local.*'
  sed s/PROVIDER/local/ "$repo/deploy/examples/production.yaml" | management apply -f -
}

run_gpu_job() {
  hanse create train --template production --set replicas=2
  hanse connect train
  train apply -f "$repo/deploy/examples/gpu-job.yaml"
  train wait job/gpu-job --for condition=Complete --timeout 5m
  eventually matches '^/dev/nvidia[0-3]$' train logs job/gpu-job
  # This pod keeps the node, and must never restart.
  start_pod web httpd -f -h /etc
  train exec web -- touch /first-container
  matches '^web$' train get --raw /api/v1/namespaces/default/pods/web/proxy/hostname
  train create configmap data --from-literal={a=1,b=2}
  eventually matches 'lease kube-system/kube-scheduler' hanse logs train --component kube-scheduler
  wait_for_replicas
}

# start_pod NAME COMMAND...
start_pod() {
  train run "$1" --image localhost/busybox:local --annotations karpenter.sh/do-not-disrupt=true \
    --overrides '{"spec": {"tolerations": [{"key": "nvidia.com/gpu", "operator": "Exists"}]}}' -- "${@:2}"
  train wait "pod/$1" --for condition=Ready --timeout 5m
}

# succeeds_after TIME METHOD
succeeds_after() { awk "\$1 > $1 && / 200 $2 / { found = 1 } END { exit !found }" requests; }

# Runs a command during up to 20 reads and 20 writes per second, without retries. `failed` gets the failed ones.
under_load() (
  url=$("${tenant:-train}" config view --minify -o jsonpath='{..server}')/api/v1/namespaces/default/configmaps/data
  echo "Authorization: Bearer $("${tenant:-train}" config view --minify --raw -o jsonpath='{..token}')" >header
  # Each write swaps two values, because one that changes nothing does not reach the store.
  echo "[$(printf '{"op": "move", "from": "/data/%s", "path": "/data/%s"}\n' a c b a c b | paste -sd,)]" >patch
  rm -f requests
  trap 'kill $(jobs -p)' EXIT
  for request in GET 'PATCH --data @patch -H Content-Type:application/json-patch+json'; do
    curl --silent --rate 20/s --max-time 30 --cacert "$dir/ca.crt" -H @header -X $request \
      --write-out '%{stderr}%{http_code} %{method} %{time_total}\n' "$url?request=[1-100000]" >"${request%% *}.out" \
      2> >(while read -r line; do echo "$EPOCHREALTIME $line"; done >>requests) &
  done
  eventually succeeds_after 0 PATCH
  "$@"
  # A request that still hangs must count.
  for method in GET PATCH; do eventually succeeds_after "$EPOCHREALTIME" $method; done
  awk '$2 != 200' requests >failed
  figure "$*: $(awk '$2 != 200 { if (!failed++) first = $1 - $4; last = $1 } $4 > slowest { slowest = $4 } END {
    printf "%d of %d requests failed, within %.1f s; the slowest took %.1f s", failed, NR, last - first, slowest
  }' requests)"
)

without_failures() {
  under_load "$@"
  [ ! -s failed ] || fail "requests have failed: $(head failed)"
}

with_few_failures() {
  under_load "$@"
  (($(wc -l <failed) < 80)) || fail 'more requests have failed than are sent in two seconds'
}

# check_credentials accepted|rejected
check_credentials() {
  eventually "$repo/e2e/credentials/check.sh" "$1" kubectl --kubeconfig "$(on home printenv KUBECONFIG)" \
    --namespace "$(namespace_of train)" port-forward deployment/control-plane :8443
}

# With a compromise, the rotation does not wait five minutes for the verifiers of tokens.
rotate_credentials() {
  hanse connect train
  "$repo/e2e/credentials/issue.sh"
  check_credentials accepted
  without_failures hanse tenant rotate-credentials train --compromised --yes --timeout 15m
  check_credentials rejected
  eventually train exec web -- ls /first-container
  wait_for_replicas
}

agent_metrics() {
  cluster run home "curl -fsS --oauth2-bearer $metrics_token $(agent_field "$1" '{.status.podIP}'):8448/metrics"
}

share_traffic() {
  matches '^hanse_agent_leader 1' agent_metrics "$(leader)"
  matches '^hanse_agent_leader 0' agent_metrics "$(follower)"
  for pod in "$(leader)" "$(follower)"; do
    for metric in 'requests_total.*"tenant".*' 'store_calls_total.*"success".*' store_service_connections; do
      matches "^hanse_agent_$metric [1-9]" agent_metrics "$pod"
    done
  done
}

wait_for_agents() {
  eventually matches '^true true$' home -n hanse get pods -l app.kubernetes.io/component=agent -o jsonpath='{..ready}'
  eventually leader
}

# delete_agent leader|follower
delete_agent() {
  home -n hanse delete pod "$("$1")"
  wait_for_agents
}

# restart_agent POD
restart_agent() {
  local pod=$1 count='{..restartCount}' restarts
  restarts=$(agent_field "$pod" "$count")
  cluster run home "kill -KILL $(agent_pid "$pod")"
  eventually matches "^$((restarts + 1))$" agent_field "$pod" "$count"
}

# kill_agent leader|follower
kill_agent() {
  restart_agent "$("$1")"
  wait_for_agents
}

# An agent must not ask for requests while it cannot yet reach a control plane that is ready.
delay_follower() {
  local pod route
  host_of other wait pods --all --for condition=Ready --timeout 5m
  pod=$(follower) route="unreachable $(replica_address other)"
  cluster run home "nsenter --target $(agent_pid "$pod") --net ip route add $route"
  restart_agent "$pod"
  matches 'timed out' home -n hanse wait "pod/$pod" --for condition=Ready --timeout 15s
  cluster run home "nsenter --target $(agent_pid "$pod") --net ip route delete $route"
  wait_for_agents
}

# Prints what a failover or a restart of the control plane changes.
incarnation() {
  field train '{.status.placement}'
  host_of train get pods -o jsonpath='{..containerStatuses[*].containerID}'
}

# Runs a command for each role. The control plane must keep running, reach its node, and still be reconciled.
disrupt_agents() {
  incarnation >before
  for role in follower leader; do "$@" $role; done
  eventually matches 'lease kube-system/kube-scheduler' hanse logs train --component kube-scheduler
  eventually train exec web -- ls /first-container
  train logs web
  incarnation | diff before -
  for count in 3 2; do
    hanse update train --set replicas=$count --no-wait
    eventually matches "^$count$" host_of train get deployment control-plane -o jsonpath='{.spec.replicas}'
  done
  eventually matches '^Running Running$' host_of train get pods -o jsonpath='{..phase}'
}
delete_agents() { disrupt_agents without_failures delete_agent; }
kill_agents() { disrupt_agents with_few_failures kill_agent; }

delete_each_replica() {
  for pod in $(host_of train get pods -o name); do
    host_of train delete "$pod"
    wait_for_replicas
  done
}
delete_replicas() { without_failures delete_each_replica; }

kill_api_server() {
  cluster run home "kill -KILL $(replica_pid train)"
  eventually matches 137 host_of train get pods -o jsonpath='{..lastState.terminated.exitCode}'
  wait_for_replicas
}
kill_replica() { with_few_failures kill_api_server; }

# The budget keeps one replica, because no other node has capacity.
drain_only_node() {
  matches 'disruption budget' home drain local-node --timeout 10s --delete-emptydir-data \
    --pod-selector app.kubernetes.io/name=hanse-control-plane
  eventually matches 'ReplicasReady +False.*0/1 nodes are available' hanse get train
  home uncordon local-node
  wait_for_replicas
}
drain_host() { without_failures drain_only_node; }

miss_image() {
  cluster run home 'ctr -n k8s.io images list -q | grep kube-apiserver:v1.33 | xargs ctr -n k8s.io images remove'
  create other --kubernetes 1.33 --no-wait
  eventually matches 'Ready +False.*pull.*kube-apiserver:v1.33' hanse get other
  cluster run home 'ctr -n k8s.io images import images/kube-apiserver-v1.33*'
  eventually matches '^Ready$' field other '{.status.phase}'
  hanse connect other
  other create configmap data --from-literal={a=1,b=2}
}

upgrade() {
  matches 'Server Version: v1.33' other version
  tenant=other without_failures hanse upgrade other --kubernetes 1.34
  matches 'Server Version: v1.34' other version
  # The command returns only when the new programs work.
  for lease in kube-controller-manager kube-scheduler; do
    matches "^$(host_of other get pods -o jsonpath='{.items[0].metadata.name}')_" \
      other -n kube-system get lease $lease -o jsonpath='{.spec.holderIdentity}'
  done
}

# Kubernetes 1.34 locks this feature gate, so its controller manager exits. The API server must not be switched.
reject_arguments() {
  management apply -f - <<EOF
apiVersion: management.loft.sh/v1
kind: VirtualClusterTemplate
metadata: {name: gated}
spec:
  template:
    helmRelease:
      values: |
        privateNodes: {enabled: true}
        controlPlane: {distro: {k8s: {controllerManager: {extraArgs: [--feature-gates=JobPodReplacementPolicy=false]}}}}
EOF
  hanse create gated --template gated --kubernetes 1.33
  hanse connect gated
  matches 'feature is locked' hanse upgrade gated --kubernetes 1.34
  matches '^RolledBack$' field gated '{.status.conditions[?(@.type=="ConfigurationApplied")].reason}'
  matches 'Server Version: v1.33' kubectl --context hanse_gated_default version
  hanse delete gated --yes
}

# Prints the addresses of the host's API server, its kubelet, the metadata service, and the tenant cluster `train`.
forbidden_addresses() {
  echo "$(home get service kubernetes -o jsonpath='{.spec.clusterIP}'):443" $home_address:{6443,10250} \
    169.254.169.254:6443 "$(replica_address train):8443"
}

deny_egress() {
  for address in $(forbidden_addresses); do
    other apply -f - >/dev/null <<EOF
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: attack}
webhooks:
  - name: attack.example.com
    admissionReviewVersions: [v1]
    sideEffects: None
    rules: [{apiGroups: [batch], apiVersions: [v1], operations: [CREATE], resources: [jobs]}]
    clientConfig: {url: "https://$address"}
---
apiVersion: v1
kind: Service
metadata: {name: attack}
spec: {type: ExternalName, externalName: "${address%:*}"}
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.attack.example.com}
spec:
  {group: attack.example.com, version: v1, groupPriorityMinimum: 1, versionPriority: 1, insecureSkipTLSVerify: true,
    service: {namespace: default, name: attack, port: ${address#*:}}}
EOF
    eventually matches "$address.*egress denied" other create job attack --image none --dry-run=server
    eventually matches "$address.*(egress denied|no real node)" \
      other get apiservice v1.attack.example.com -o jsonpath='{..message}'
  done
  other delete apiservice/v1.attack.example.com validatingwebhookconfiguration/attack
}

# connects PID ADDRESS
connects() { cluster run home "nsenter --target $1 --net timeout 3 bash -c ': </dev/tcp/${2/://}'"; }

# Even a compromised control plane reaches only its agent. The agent shows that each address is open.
enforce_policy() {
  local agent tenant
  cluster run home 'ip address replace 169.254.169.254 dev lo'
  agent=$(agent_pid "$(leader)")
  tenant=$(replica_pid other)
  connects "$tenant" "$(home -n hanse get service hanse-local-agent-store -o jsonpath='{.spec.clusterIP}:{..port}')"
  for address in $(forbidden_addresses); do
    connects "$agent" "$address"
    if connects "$tenant" "$address" 2>/dev/null; then fail "a control plane can connect to $address"; fi
  done
}

use_host_name() {
  local url
  hanse update other -f <(echo '{privateNodes: {enabled: true}, controlPlane: {hostName: {enabled: true}}}')
  other create -f - <<EOF
apiVersion: certificates.k8s.io/v1
kind: CertificateSigningRequest
metadata: {name: robot}
spec:
  request: $(openssl req -new -newkey ed25519 -nodes -subj /CN=robot -keyout robot.key | base64 -w0)
  signerName: kubernetes.io/kube-apiserver-client
  usages: [client auth]
EOF
  other certificate approve robot
  eventually matches '^LS0' other get csr robot -o jsonpath='{.status.certificate}' | base64 -d >robot.crt
  hanse connect other --direct >direct
  url=$(field other '{.status.directURL}')
  eventually matches 'Username +robot' kubectl --kubeconfig direct --server "https://$home_address" \
    --tls-server-name "${url#*//}" --client-certificate robot.crt --client-key robot.key auth whoami
}

sleep_and_wake() {
  hanse sleep other
  eventually matches '^$' namespace_of other
  other get configmap data
}

restore() {
  hanse snapshot create other before
  other delete configmap data
  hanse snapshot restore other before --yes
  other get configmap data
}

# The control plane must forget what it has cached, and keep its node.
restore_backup() {
  hanse backup create train.backup --tenant train --project default --no-encrypt
  train delete configmap data
  start_pod later sleep 1d
  host_of train get pods -o name >replicas
  hanse backup restore train.backup --tenant train --project default --yes
  eventually matches NotFound train get pod later
  wait_for_replicas
  eventually matches '^$' host_of train get --ignore-not-found $(<replicas)
  runs_on local-eu pod
}

clone() {
  hanse snapshot restore other before --into copy
  hanse connect copy
  kubectl --context hanse_copy_default get configmap data
  hanse delete copy --yes
}

undelete() {
  hanse delete other --yes
  hanse undelete other
  hanse connect other
  other get configmap data
}

change_owner() {
  hanse user create ann
  hanse member add --project default --user ann --role user
  hanse key create --user ann >ann.key
  matches Forbidden other --token "$(<ann.key)" get configmap data
  management patch vci other --type merge --patch 'spec: {owner: {user: ann}}'
  eventually other --token "$(<ann.key)" create configmap of-ann
}

enforce_quota() {
  hanse quota set --project default requests.nvidia.com/gpu=0
  other apply -f "$repo/deploy/examples/gpu-job.yaml"
  eventually matches 'exceeded quota' other describe job gpu-job
  hanse quota unset --project default requests.nvidia.com/gpu
  hanse delete other --yes
}

run_out_of_memory() {
  hanse create small --no-wait -f /dev/stdin <<<'{privateNodes: {enabled: true},
    controlPlane: {statefulSet: {resources: {requests: {memory: 128Mi}, limits: {memory: 128Mi}}}}}'
  eventually matches 'Ready +False.*memory.*controlPlane.statefulSet.resources' hanse get small
  hanse delete small --yes
}

# Cgroups are hidden from the agent, because they would outlive the node.
add_machine_host() {
  hanse agent token create --cluster machine --region eu |
    cluster run home "hanse agent join https://$home_address --token-file /dev/stdin --region eu
      export HANSE_KUBE_TOOLS=${dir@Q}/kube-tools
      setsid --fork unshare --mount sh -c 'mount -t tmpfs -o ro none /sys/fs/cgroup &&
        exec hanse agent --config /var/lib/hanse-agent/agent.toml' &>/var/log/hanse-agent.log"
  eventually hanse move train --to machine --dry-run
}

compare_startup() {
  local TIMEFORMAT=%1R
  for host in machine local-eu machine local-eu; do
    { time create "on-$host" --cluster $host 2>&1; } 2>seconds
    figure "ready under $(field "on-$host" '{.status.runtime}') after $(<seconds) s"
    hanse delete "on-$host" --yes
  done
}

# runs_on CLUSTER RUNTIME
#
# Checks that the tenant cluster has its data and its running pod, and that its node starts another one.
runs_on() {
  eventually matches "^$1 $2 Ready$" field train '{.status.placement.cluster} {.status.runtime} {.status.phase}'
  train get configmap data
  eventually train exec web -- ls /first-container
  start_pod "after-$EPOCHSECONDS" sleep 1d
}

# The agent stays connected, but its cluster has no node for the control plane.
fail_over_to_process() {
  home cordon local-node
  host_of train delete pods --all
  runs_on machine process
  matches 'Failover +local-eu +machine.*nodes are available' hanse get train
  home uncordon local-node
  eventually matches '^$' namespace_of train
}

move_back() {
  without_failures hanse move train --to local-eu
  runs_on local-eu pod
  wait_for_replicas
  hanse cluster remove machine --keep-agent --yes
}

start_lab() { start_cluster lab; }

# standby_on CLUSTER
standby_on() {
  eventually matches "^$1 true$" field train '{.status.placement.standby.cluster} {.status.placement.standby.ready}'
}

# Prints which cluster has the pods that lead the controller manager and the scheduler.
leading_clusters() {
  local lease holder
  for lease in kube-controller-manager kube-scheduler; do
    holder=$(train -n kube-system get lease $lease -o jsonpath='{.spec.holderIdentity}')
    if host_of train get "pod/${holder%_*}" &>/dev/null; then echo -n 'home '; else echo -n 'lab '; fi
  done
}

# With only one allowed region, the standby runs on another host of that region.
add_standby() {
  on lab hanse cluster add lab --region eu --set "pod.kubernetesVersions=$(kubernetes_versions)"
  hanse placement-policy create standby --allowed-regions eu --standby
  eventually hanse update train --placement-policy standby --yes
  standby_on lab
  matches '^home home $' leading_clusters
}

# The move promotes the standby, and the previous host gets the next one.
move_to_lab() {
  without_failures hanse move train --to lab
  runs_on lab pod
  standby_on local-eu
  matches '^lab lab $' leading_clusters
}

lose_cluster() {
  train create configmap last-write
  cluster stop lab
  runs_on local-eu pod
  matches '^true$' field train '{.status.placement.history[-1:].promoted}'
  eventually matches '^home home $' leading_clusters
  train get configmap last-write
  wait_for_replicas
  matches 'Failover +lab +local-eu' hanse get train >failover
  figure "promotion after the loss of the cluster: $(awk '{ print $5 }' failover)"
}

delete_tenant() {
  hanse delete train --yes
  eventually matches 'No resources found' home get namespaces -l hanse.dev/owner-kind=control-plane
  eventually matches '^$' ls "$LOCAL_NODE_STATE"
}

print_state() {
  set +e
  hanse get train
  hanse node list
  home get pods,events --all-namespaces | tail -n 40
  home -n hanse logs --tail 30 -l app.kubernetes.io/name=hanse
}

run() { nsenter --net="$dir/net" --wd="$dir/run" "$script" "$dir" "$@"; }

stop() {
  for node in "$LOCAL_NODE_STATE"/*; do "$nodes/local-node.sh" stop "${node##*/}"; done
  for name in home lab; do cluster stop $name; done
  if mountpoint --quiet "$dir/net"; then
    for process in /proc/[0-9]*; do
      if [ "$process/ns/net" -ef "$dir/net" ]; then kill "${process##*/}" || true; fi
    done
    umount --lazy "$dir/net"
  fi
  rm -rf --one-file-system "$dir"/{run,clusters}
}

all() {
  [[ $# = 0 || " ${steps[*]} " = *" $1 "* ]] || fail "choose one of the steps ${steps[*]}"
  stop
  if [ $# = 0 ]; then trap stop EXIT; else echo "continue with: $script $dir run STEP, and end with stop"; fi
  mkdir "$dir/run"
  touch "$dir/net"
  unshare --net="$dir/net" ip link set lo up
  for step in "${steps[@]}"; do
    echo "--- $step, at $SECONDS s"
    run "$step" || { run print_state || true; fail "the step $step has failed"; }
    if [ "$step" = "${1:-}" ]; then return; fi
  done
  echo '--- Targets: no failure for a deletion, under 2 s of them for a kill, and ready within 5 s of process'
  cat "$dir/run/figures"
}

[ $# -ge 2 ] || fail "usage: $0 DIRECTORY all|run|stop [ARGUMENT...]"
script=$(realpath "$0") dir=$(realpath "$1")
repo=${script%/*/*/*}
nodes=$repo/deploy/examples/nodes/local
. "$repo/deploy/local-cluster/installation.sh"
export HOME=$dir/run HANSE_CONFIG=$dir/run/login.toml KUBECONFIG=$dir/run/kubeconfig LOCAL_NODE_STATE=$dir/run/nodes
export PATH=$dir/bin:$PATH:/usr/sbin:/sbin
unset HANSE_{SERVER,PROJECT} {HTTP,HTTPS,ALL}_PROXY {http,https,all}_proxy
"${@:2}"
