# The spec of the ValidatingAdmissionPolicy that bounds the size of objects, and rejects those that no quota counts.
# `policy.rs` adds the cluster's label to the selector, and the variables sizes, other_size, is_measurable and features.
failurePolicy: Fail
matchConstraints:
  namespaceSelector:
    matchExpressions: [{key: hanse.dev/owner-kind, operator: In, values: [space, tenant]}]
  resourceRules:
    - {apiGroups: ["*"], apiVersions: ["*"], operations: [CREATE, UPDATE], resources: ["*/*"], scope: Namespaced}
matchConditions:
  # Administrators define what helm installs for a control plane.
  - name: not-an-installer
    expression: "!('hanse:vcluster-installers' in request.userInfo.groups)"
variables:
  - name: subresource
    expression: request.?subResource.orValue('')
  - name: resource
    expression: >-
      request.resource.resource +
      (request.resource.group in ['', 'events.k8s.io'] ? '' : '.' + request.resource.group)
  - name: isCreation
    expression: request.operation == 'CREATE' && variables.subresource == ''
  # True for the cluster's nodes, controllers and administrators, who may make such requests in every namespace.
  - name: isHost
    expression: >-
      !request.userInfo.username.startsWith('hanse:space-user:') &&
      !request.userInfo.username.startsWith('system:serviceaccount:' + request.namespace + ':') &&
      ('system:nodes' in request.userInfo.groups || [request.operation.lowerAscii(), 'patch'].exists(verb,
      authorizer.group(request.resource.group).resource(request.resource.resource)
      .subresource(variables.subresource).check(verb).allowed()))
  # Controllers keep records of their own for pods and claims, such as those of a network plugin.
  - name: isAllowed
    expression: "!variables.isCreation || variables.resource in variables.sizes || variables.isHost"
  - name: maxKib
    expression: variables.sizes[?variables.resource].orValue(variables.other_size)
  - name: text
    expression: "'%s'.format([object])"
  - name: oldText
    expression: "'%s'.format([oldObject])"
  # JSON, in which custom resources and revisions are stored, needs six bytes for each of these three characters.
  - name: isNeverJson
    expression: variables.resource in ['configmaps', 'secrets']
  - name: bytes
    expression: >-
      size(bytes(variables.text)) + (variables.isNeverJson ? 0 : 5 * size(variables.text.findAll('[<>&]')))
  - name: oldBytes
    expression: >-
      size(bytes(variables.oldText)) + (variables.isNeverJson ? 0 : 5 * size(variables.oldText.findAll('[<>&]')))
  - name: pause
    expression: namespaceObject.metadata.?annotations[?'hanse.dev/writes-paused'].orValue('')
  # During a pause, pods are still replaced and evicted, a control plane keeps its leases, and a deletion finishes.
  - name: isExemptFromPause
    expression: >-
      variables.subresource in ['eviction', 'token'] || request.resource.group == 'authorization.k8s.io' ||
      variables.resource == 'leases.coordination.k8s.io' &&
      namespaceObject.metadata.labels['hanse.dev/owner-kind'] == 'tenant' ||
      variables.isHost && (has(namespaceObject.metadata.deletionTimestamp) ||
      variables.is_measurable && variables.bytes <= 16 * 1024)
validations:
  - messageExpression: >-
      variables.resource + " are not allowed here; ask the cluster's administrator to add them to limits.objects"
    expression: variables.isAllowed
  - message: no quota counts Events, so only the cluster's controllers may record them; its administrator can allow it
    expression: >-
      !variables.isCreation || variables.resource != 'events' || 'Events' in variables.features || variables.isHost
  - message: this namespace has too many Events; wait until older ones have expired
    expression: >-
      !variables.isCreation || variables.resource != 'events' ||
      !namespaceObject.metadata.?annotations[?'hanse.dev/too-many-events'].hasValue()
  - reason: Forbidden
    message: >-
      this namespace has written too much too quickly; try again shortly, or ask the cluster's administrator to raise
      limits.write_kib_per_second
    expression: variables.pause != 'rate' || variables.isExemptFromPause
  # A workload can still be scaled, so that a control plane sleeps and wakes.
  - reason: Forbidden
    message: >-
      this project stores too much in this cluster; delete objects in any of its spaces or vClusters, or ask the
      cluster's administrator to raise limits.project_mib
    expression: >-
      variables.pause != 'size' || variables.subresource == 'scale' ||
      request.operation == 'UPDATE' && variables.is_measurable && variables.bytes <= variables.oldBytes ||
      variables.isExemptFromPause
  # Each field manager that applies a Scale adds an entry to the workload, which the policy does not see.
  - message: a request for the scale subresource cannot choose its field manager; remove fieldManager
    expression: >-
      variables.subresource != 'scale' || !has(request.options.fieldManager) ||
      request.options.fieldManager in ['kubectl', 'kubectl-edit', 'kubectl-patch', 'kubectl-replace'] ||
      variables.isHost
  - message: metadata.managedFields is too complex to measure; use fewer keys or levels
    expression: variables.is_measurable
  # An object of any size can lose its finalizers, and a kubelet can report that a deleted pod has stopped.
  - messageExpression: >-
      variables.resource + ' may have at most ' + string(variables.maxKib) +
      " KiB each; make it smaller, or ask the cluster's administrator to raise limits.objects"
    expression: >-
      !variables.isAllowed || !variables.is_measurable || variables.bytes <= variables.maxKib * 1024 ||
      request.operation == 'UPDATE' && (variables.bytes <= variables.oldBytes || variables.isHost &&
      (variables.bytes <= variables.maxKib * 1024 * 3 / 2 ||
      variables.resource == 'pods' && variables.subresource == 'status' && has(object.metadata.deletionTimestamp)))
