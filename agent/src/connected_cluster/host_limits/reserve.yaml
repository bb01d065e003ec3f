# The spec of the ValidatingAdmissionPolicy that keeps a customer's objects out of the reserve of a quota, which is its
# parameter. `policy.rs` adds the cluster's label to the selector, and the variable counts.
failurePolicy: Fail
paramKind: {apiVersion: v1, kind: ResourceQuota}
matchConstraints:
  namespaceSelector:
    matchExpressions: [{key: hanse.dev/owner-kind, operator: In, values: [space, tenant]}]
  resourceRules:
    - {apiGroups: ["*"], apiVersions: ["*"], operations: [CREATE], resources: ["*"], scope: Namespaced}
variables:
  - name: resource
    expression: "request.resource.resource + (request.resource.group == '' ? '' : '.' + request.resource.group)"
  - name: used
    expression: params.?status.?used[?('count/' + variables.resource)].orValue('0')
  # vCluster marks what it syncs, the Services of nodes, and the Secrets with tokens of pods. Endpoints and
  # EndpointSlices have the labels of their Service.
  - name: mayUseReserve
    expression: >-
      namespaceObject.metadata.labels['hanse.dev/owner-kind'] == 'space' ?
      object.metadata.name.startsWith('hanse-space-') &&
      authorizer.group(request.resource.group).resource(request.resource.resource).check('create').allowed() :
      !object.metadata.?labels[?'vcluster.loft.sh/managed-by'].hasValue() &&
      !object.metadata.?labels[?'vcluster.loft.sh/node'].hasValue() &&
      !object.metadata.?annotations[?'vcluster.loft.sh/skip-backsync'].hasValue()
validations:
  - reason: Forbidden
    messageExpression: >-
      'there may be at most ' + string(variables.counts[variables.resource]) + ' ' + variables.resource +
      "; delete some, or ask the cluster's administrator to raise limits.objects"
    expression: >-
      !(variables.resource in variables.counts) ||
      quantity(variables.used).asInteger() < variables.counts[variables.resource] || variables.mayUseReserve
