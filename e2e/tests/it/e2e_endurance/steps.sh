# The steps of e2e_endurance.rs that are scripts. They run with `set -euo pipefail`.

repo=$(dirname "${BASH_SOURCE[0]}")/../../../..
export LOCAL_NODE_STATE=$HANSE_HOME/nodes/state LOCAL_NODE_TOOLS=$HANSE_HOME/nodes/tools

# start_installation TOOLS ADDRESS_BLOCK
start_installation() {
  # By default, mimalloc keeps free pages for a while, and they would count as used.
  MIMALLOC_PURGE_DELAY=0 "$repo/deploy/examples/nodes/local/setup.sh" "$1" --address-block="$2"
  hanse connect --management
  kubectl patch nodeprovider local --type=merge --patch "spec: {terraform: {nodeTypes: [
    {name: gpu, cost: 3600, maxCapacity: 3, resources: {cpu: '2', memory: 6Gi, nvidia.com/gpu: '4'},
      properties: {hanse.dev/gpu-model: fake}}]}}"
  hanse backup schedule '* * * * *' --max-backups 3 --yes
}

# create_tenant DEVICE_PLUGIN
create_tenant() {
  cat >train.yaml <<'END'
privateNodes:
  enabled: true
  autoNodes:
    - provider: local
      dynamic: [{name: gpu, disruption: {consolidateAfter: 5s}}]
deploy:
  kubeProxy: {image: 'localhost/kube-proxy:local'}
  cni: {flannel: {enabled: false}}
  localPathProvisioner: {enabled: false}
controlPlane:
  coredns: {enabled: false}
  distro: {k8s: {apiServer: {extraArgs: [--event-ttl=5m]}}}
snapshots:
  auto: {schedule: '* * * * *', historyHours: 1, retention: {maxSnapshots: 3}}
END
  # With this quota, the store's history reaches its limit early, even in a short run.
  hanse create train --region eu --standby --simulated-nodes 0 --store-bytes $((32 << 20)) -f train.yaml
  hanse connect train

  kubectl apply -f - <<END
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: device-plugin}
spec:
  selector:
    matchLabels: {app: device-plugin}
  template:
    metadata:
      labels: {app: device-plugin}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: plugin
          image: localhost/busybox:local
          # The plugin exits when the kubelet restarts.
          command: [sh, -c, 'until /fake-gpu; do sleep 1; done']
          volumeMounts:
            - {name: program, mountPath: /fake-gpu, readOnly: true}
            - {name: plugins, mountPath: /var/lib/kubelet/device-plugins}
      volumes:
        - {name: program, hostPath: {path: '$1'}}
        - {name: plugins, hostPath: {path: /var/lib/kubelet/device-plugins}}
END
}

# own_node start|halt|boot|stop
#
# Controls the node that is joined by hand. Nodes share the cgroups of this machine, so its ID has to be unique.
own_id=own-$(cksum <<<"$HANSE_HOME" | cut -d' ' -f1)
own_node() { "$HANSE_HOME/nodes/local-node.sh" "$1" "$own_id"; }

kill_own_kubelet() {
  local kubelet
  kubelet=$(pgrep --ns "$(<"$LOCAL_NODE_STATE/$own_id/pid")" --nslist pid --exact kubelet)
  kill -KILL "$kubelet"
}

print_state() {
  set +e
  hanse get train
  hanse node list train
  hanse snapshot list train
  kubectl --request-timeout=10s get nodes,pods -A -o wide
  kubectl --request-timeout=10s get events -A --field-selector type=Warning | tail -n 30
  true
}
