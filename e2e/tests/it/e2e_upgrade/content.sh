# shellcheck shell=bash
# What the earlier build stores, and the checks of it. Every fixture must pass the checks, so one for new content has to
# look whether the fixture's directory `saved` announces that content.

management() { kubectl --context hanse_management -n p-shop "$@"; }
inside() { kubectl --context "hanse_$1_shop" --request-timeout=30s "${@:2}"; }

fill_project() {
  mkdir saved
  hanse connect --management
  # On a busy machine, the restart of an agent would otherwise cause a failover.
  hanse placement-policy create stay --failover=false
  hanse project create shop --require-template=false --placement-policy stay
  # A year is the maximum.
  management patch project shop --type merge -p '{"spec": {"limits": {"undelete-seconds": "31536000"}}}'
  date --date '+364 days' +%s > saved/undelete-until
  management apply -f - <<EOF
apiVersion: management.loft.sh/v1
kind: ClusterRoleTemplate
metadata: {name: secret-reader, labels: {loft.sh/project-role: "true"}}
spec:
  management: true
  clusterRoleTemplate:
    rules: [{apiGroups: [management.loft.sh], resources: [projectsecrets], verbs: [get]}]
---
apiVersion: management.loft.sh/v1
kind: ProjectSecret
metadata: {name: mail}
spec: {data: {key: c2VjcmV0}}
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterTemplate
metadata: {name: pooled}
spec:
  template:
    helmRelease:
      values: |
        privateNodes:
          enabled: true
          autoNodes: [{provider: simulated, static: [{name: system, quantity: 1}]}]
EOF
  hanse user create ann
  hanse team create qa --users ann
  hanse member add -p shop --team qa --role secret-reader
  hanse key create ann --user ann > saved/ann.key
  hanse quota set -p shop virtualclusterinstances=10 nodeclaims=20
}

check_project() {
  test "$(management get project shop -o 'jsonpath={.spec.quotas.project.nodeclaims}')" = 20
  hanse quota -p shop | grep nodeclaims
  management get virtualclustertemplate pooled -o yaml | grep autoNodes
  hanse list -p shop | grep 'sleeper.*Sleeping'
  hanse snapshot list shop/work | grep 'first.*Completed'
}

fill_tenant() {
  hanse create "shop/$1" "${@:2}"
  hanse connect "shop/$1"
  inside "$1" apply -f - <<EOF
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
EOF
  inside "$1" create configmap backed-up --from-literal=key="$1"
  inside "$1" create secret generic backed-up --from-literal=key=secret
  printf 'apiVersion: example.com/v1\nkind: Widget\nmetadata: {name: backed-up}\ndata: {key: blue}\n' > widget.yaml
  until inside "$1" apply -f widget.yaml; do sleep 0.2; done
}

check_tenant() {
  local values
  values=$(inside "$1" get {configmap,secret,widget}/backed-up -o 'jsonpath={.items[*].data.key}')
  test "$values" = "$1 c2VjcmV0 blue"
}

# Prints a time that has all earlier changes and no later one. A change may be dated five seconds late.
mark_time() {
  local time=$(($(date +%s) + 6))
  until (($(date +%s) > time)); do sleep 0.2; done
  date --utc --date "@$time" +%FT%TZ
}

fill_history() {
  echo 'snapshots: {auto: {historyHours: 24}}' > history.yaml
  hanse update shop/sleeper -f history.yaml
  until management get virtualclusterinstance sleeper -o 'jsonpath={.status.history.since}' | grep .; do sleep 0.5; done
  date --date '+23 hours' +%s > saved/history-until

  inside sleeper create configmap earlier
  mark_time > saved/history-earlier
  inside sleeper delete configmap earlier
  inside sleeper create configmap later
  mark_time > saved/history-later
  # This waits until the changes up to that time are archived.
  hanse snapshot restore shop/sleeper --at "$(cat saved/history-later)" --namespace default --dry-run
}

check_earlier_time() {
  test "$(inside sleeper get configmap earlier later --ignore-not-found -o name)" = configmap/earlier
}

fill() {
  fill_project
  fill_tenant work --region us --template pooled
  fill_tenant sleeper --region eu --simulated-nodes 1
  fill_history
  hanse sleep shop/sleeper --yes
  fill_tenant gone --region ap --simulated-nodes 0
  hanse delete shop/gone --yes
  until check_node; do sleep 0.5; done
  hanse snapshot create shop/work first
  inside work create configmap lost
  hanse backup create saved/all.backup --no-encrypt
}

check_node() { inside work get nodes | grep -w Ready; }
