# The steps of e2e_gpu.rs that are not in the guide. They run with `set -euo pipefail`.

# add_provider TOOLS ADDRESS_BLOCK REGIONS
add_provider() {
  deploy/examples/nodes/local/setup.sh "$1" --regions="$3" --address-block="$2"
  hanse connect --management
  kubectl patch nodeprovider local --type=merge --patch "spec: {terraform: {nodeTypes: [
    {name: cpu, cost: 100, maxCapacity: 4, resources: {cpu: '2', memory: 6Gi},
      properties: {local.hanse.dev/tools: '$1/cpu'}},
    {name: gpu, cost: 4000, maxCapacity: 3, resources: {cpu: '2', memory: 6Gi, nvidia.com/gpu: '4'},
      properties: {hanse.dev/gpu-model: fake}},
    {name: dra, cost: 4000, maxCapacity: 2, resources: {cpu: '2', memory: 6Gi},
      devices: [{driver: gpu.nvidia.com, count: 4, attributes: {type: {string: gpu}}}],
      properties: {hanse.dev/gpu-model: dra, local.hanse.dev/tools: '$1/dra'}}]}}"
}

# replace_sources TOOLS CHARTS_URL
replace_sources() {
  helm package "$1/chart" --destination charts
  helm repo index charts
  sed "s|oci://registry.k8s.io/kueue/charts|$2|" deploy/catalog/kueue.yaml |
    kubectl apply -f - -f "$(dirname "${BASH_SOURCE[0]}")/gpu-operator.yaml"
}

management() { kubectl --context hanse_management --namespace p-default "$@"; }

# expect EXPECTED ACTUAL
expect() { [ "$1" = "$2" ] || { echo "expected '$1', but got '$2'" >&2 && return 1; }; }

print_state() {
  set +e
  hanse app list
  hanse node list
  kubectl get nodes,pods,events -A -o wide
  kubectl get workloads,provisioningrequests -o yaml
  true
}

# Raises the default quota as the guide says. Adds a validation to the pool `gpu`, and a pool for DRA.
extend_template() {
  hanse quota set --project default nodeclaims.gpus=32

  local pool='{name: dra, nodeTypeSelector: [{property: hanse.dev/gpu-model, value: dra}],'
  pool+=' taints: [{key: dra, effect: NoSchedule}], disruption: {consolidateAfter: 10s}}'
  management apply -f - <<'EOF'
apiVersion: management.loft.sh/v1
kind: NodeProfile
metadata: {name: validated}
spec:
  validation:
    requestGPUs: true
    template:
      spec:
        containers: [{name: check, image: "localhost/busybox:local", command: [ls, /dev/nvidia0, /dev/nvidia3]}]
EOF
  sed -E "s/PROVIDER/local/; s|^( *)- name: gpu$|\1- $pool\n&\n\1  profile: validated|" \
    deploy/examples/gpu-training.yaml | management apply -f -
}

# The queue is usable as soon as `hanse create` returns, and did not need a second attempt.
apps_were_installed_in_order() {
  expect 'Ready Ready Ready' "$(management get appinstances -o jsonpath='{.items[*].status.phase}')"
  expect 1 "$(helm history training-queue | grep -c '^[0-9]')"
  expect 'system v1.33.4' "$(nodes)"
}

# Prints the pool and the kubelet version of each node.
nodes() {
  kubectl get nodes -o 'custom-columns=:.metadata.labels.karpenter\.sh/nodepool,:..kubeletVersion' | xargs
}

gpu_claims() { management get nodeclaims -o name | grep train-gpu- || true; }

# It is within the quota of the queue, but the provider has only three of its four machines.
submit_impossible_job() {
  sed -E '/^---/,$d; s/^  name: training/  name: impossible/; s/(completions|parallelism): 2/\1: 4/' \
    deploy/examples/training-job.yaml | kubectl apply -f -
}

impossible_job_has_failed() {
  kubectl describe workloads | grep 'Rejected: .*too few machines'
  # Until then, the jobs behind it cannot use its part of the quota.
  kubectl wait workloads --all --for condition=QuotaReserved=False
}

impossible_job_holds_nothing() {
  expect '' "$(gpu_claims && kubectl get pods -o name)"
  kubectl delete job impossible
}

workers_are_training() {
  expect 2 "$(kubectl logs -l app=training | grep -c 'is training')"
}

workers_started_after_both_nodes() {
  local validated created
  expect 'gpu v1.33.4 gpu v1.33.4 system v1.33.4' "$(nodes)"
  validated=$(management get $(gpu_claims) \
    -o jsonpath='{range ..conditions[?(@.type=="Validated")]}{.status} {.lastTransitionTime}{"\n"}{end}' | sort)
  expect 2 "$(grep -c True <<<"$validated")"
  for created in $(kubectl get pods -l app=training -o jsonpath='{..creationTimestamp}'); do
    printf '%s\n' "${validated##* }" "$created" | sort --check
  done
}

six_of_eight_gpus_are_busy() {
  expect '"allocated":8 "busy":6 "idle":2' "$(hanse gpus --project default -o json | tr -d ' ' |
    grep -oE '"(allocated|busy|idle)":[1-9][0-9]*' | sort -u | paste -sd ' ')"
}

# Prints what changes if a worker is evicted, replaced or restarted.
workers() {
  kubectl get pods -l app=training \
    -o custom-columns=:.metadata.uid,:.metadata.deletionTimestamp,:.status.phase,:..containerID
}

only_the_workers_have_old_nodes() {
  expect 'gpu v1.33.4 gpu v1.33.4 system v1.34.3' "$(nodes)"
  kubectl rollout status --namespace kueue-system deployment/kueue-controller-manager --timeout 1m
}

finish_training() {
  local pod
  for pod in $(kubectl get pods -l app=training -o name); do kubectl exec "$pod" -- touch /done; done
  kubectl wait job/training --for condition=Complete --timeout 3m
}

only_a_new_system_node_remains() {
  expect 'system v1.34.3' "$(nodes && gpu_claims)"
  kubectl wait workloads --all --for condition=Finished
}

workers_have_new_nodes() {
  workers_are_training
  expect 'gpu v1.34.3 gpu v1.34.3 system v1.34.3' "$(nodes)"
}

machines() { ls "$HANSE_HOME/nodes/state"; }

# The workers have eight of these GPUs.
claim_devices() {
  hanse quota set requests.nvidia.com/gpu=11 gpu.hanse.dev/dra=8
  kubectl apply -f "$(dirname "${BASH_SOURCE[0]}")/dra.yaml"
}

pod_has_its_devices() {
  local allocated
  allocated=$(kubectl get resourceclaims -o jsonpath='{..results[*].device}' | xargs -n1 | sort | xargs)
  expect 2 "$(wc -w <<<"$allocated")"
  expect "${allocated//gpu-//dev/nvidia}" "$(kubectl logs inference)"
}

devices_have_one_node_and_count_in_quotas() {
  expect 1 "$(management get events -o jsonpath='{..involvedObject.name}' | xargs -n1 | sort -u | grep -c train-dra-)"
  hanse quota | grep -E 'gpu.hanse.dev/dra +4 '
  hanse quota | grep -E 'requests.nvidia.com/gpu +10 '
  kubectl delete pod inference --wait=false
  hanse quota set requests.nvidia.com/gpu=16
}

# It has one worker, for the provider's last machine, and may be disrupted.
submit_next_job() {
  machines >old-machines
  sed -E '/queue-name/!s/training/next/g; s/(completions|parallelism): 2/\1: 1/; s/backoffLimit: 0/backoffLimit: 1/
    s/disrupt: "true"/disrupt: "false"/; s/^( *)restartPolicy.*/&\n\1terminationGracePeriodSeconds: 1/' \
    deploy/examples/training-job.yaml | kubectl apply -f -
}

region() { management get virtualclusterinstance train -o jsonpath='{.status.placement.region}'; }

# The region has the control plane, its coordinator, and the run of OpenTofu.
kill_region_while_a_machine_starts() {
  region >old-region
  timeout 3m sh -c 'until ls "$HANSE_HOME/nodes/state" | grep -vxFf old-machines; do sleep 0.1; done'
  hanse kill "$(<old-region)"
}

next_job_runs_after_the_failover() {
  region | grep -vxFf old-region
  kubectl logs -l app=next | grep 'is training'
}

# The node for DRA has been released meanwhile.
each_machine_has_a_node() {
  expect 'gpu v1.34.3 gpu v1.34.3 gpu v1.34.3 system v1.34.3' "$(nodes && kubectl get resourceslices -o name)"
  expect "$(management get nodeclaims -o jsonpath='{.items[*].metadata.uid}' | xargs -n1 | sort)" "$(machines)"
  expect 4 "$(machines | wc -l)"
}

next_worker() { kubectl get pods -l app=next --field-selector status.phase=Running -o jsonpath="{.items[0].$1}"; }

# set_xid_condition STATUS MESSAGE
set_xid_condition() {
  kubectl patch node "$(<faulty)" --subresource status \
    --patch "status: {conditions: [{type: SysLogsXIDError, status: '$1', reason: Xid, message: '$2'}]}"
}

# The fault ends early, so the validation is scheduled while the Node still has its status from before the reboot.
report_gpu_fault() {
  next_worker spec.nodeName >faulty
  next_worker metadata.uid >evicted
  cat "$HANSE_HOME"/nodes/state/*/pid >old-pids
  set_xid_condition True 'ErrorCode:79 GPU has fallen off the bus Recommended Action=RESTART_BM;'
  management wait "nodeclaim/$(<faulty)" --for jsonpath='{.status.phase}'=Rebooting --timeout 2m
  set_xid_condition False 'No Health Failures'
}

next_job_has_resumed() {
  next_worker metadata.uid | grep -vxFf evicted
  kubectl logs "$(next_worker metadata.name)" | grep 'is training'
}

node_was_rebooted_and_validated() {
  local times='{.status.rebootedAt} {..conditions[?(@.type=="Validated")].lastTransitionTime}'
  expect "$(<faulty)" "$(next_worker spec.nodeName)"
  expect 1 "$(cat "$HANSE_HOME"/nodes/state/*/pid | grep -cvxFf old-pids)"
  times="$(management get "nodeclaim/$(<faulty)" -o jsonpath="$times") $(next_worker status.startTime)"
  expect 3 "$(wc -w <<<"$times")"
  xargs -n1 <<<"$times" | sort --check
}

no_machine_remains() { expect '' "$(machines)"; }
