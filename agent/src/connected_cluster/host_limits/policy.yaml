# The spec of the ValidatingAdmissionPolicy for vClusters and spaces. `policy.rs` adds the namespace selector, and the
# variables max_grace, other_devices and one for each list of `AllowList`.
#
# An update is checked only for what it adds, so that older objects can still be changed and deleted.
failurePolicy: Fail
matchConstraints:
  resourceRules:
    - apiGroups: ["", discovery.k8s.io, networking.k8s.io]
      apiVersions: ["*"]
      operations: [CREATE, UPDATE]
      # An update of a pod's status can also change its labels.
      resources:
        [bindings, configmaps, endpoints, endpointslices, ingresses, networkpolicies, persistentvolumeclaims, pods,
         pods/binding, pods/ephemeralcontainers, pods/eviction, pods/status, secrets, services]
    - apiGroups: ["", networking.k8s.io]
      apiVersions: [v1]
      operations: [DELETE]
      resources: [networkpolicies, pods]
variables:
  - name: new
    expression: "object == null ? dyn({}) : dyn(object)"
  - name: old
    expression: "oldObject == null ? dyn({}) : dyn(oldObject)"
  - name: labels
    expression: variables.new.?metadata.?labels.orValue({})
  - name: oldLabels
    expression: variables.old.?metadata.?labels.orValue({})
  - name: isSpace
    expression: namespaceObject.metadata.labels['hanse.dev/owner-kind'] == 'space'
  - name: isSynced
    expression: "[variables.labels, variables.oldLabels].exists(labels, 'vcluster.loft.sh/managed-by' in labels)"
  # The kind of an object that a customer defines. Those of a control plane are defined by administrators.
  - name: kind
    expression: "request.operation != 'DELETE' && (variables.isSpace || variables.isSynced) ? request.kind.kind : ''"
  # True for the cluster's controllers and administrators, who may make the same request in every namespace.
  - name: isTrusted
    expression: >-
      authorizer.group(request.resource.group).resource(request.resource.resource)
      .subresource(request.?subResource.orValue('')).check(request.operation.lowerAscii()).allowed()
  # True for their updates. Controllers create objects as users define them, so a creation is never trusted.
  - name: isTrustedUpdate
    expression: >-
      request.operation == 'UPDATE' && (variables.isTrusted || authorizer.group(request.resource.group)
      .resource(request.resource.resource).subresource(request.?subResource.orValue('')).check('patch').allowed())
  - name: newPods
    expression: "variables.kind == 'Pod' && request.operation == 'CREATE' ? [variables.new.spec] : []"
  - name: containers
    expression: variables.new.spec.containers + variables.new.spec.?initContainers.orValue([])
  - name: newContainers
    expression: >-
      size(variables.newPods) > 0 ? dyn(variables.containers) :
      variables.kind == 'Pod' && request.?subResource.orValue('') == 'ephemeralcontainers' ?
      variables.new.spec.?ephemeralContainers.orValue([]) : dyn([])
  # A container runtime gives a container the devices that these name, whatever the pod has requested.
  - name: deviceVariables
    expression: >-
      ['NVIDIA_VISIBLE_DEVICES', 'NVIDIA_IMEX_CHANNELS', 'NVIDIA_MIG_CONFIG_DEVICES', 'NVIDIA_MIG_MONITOR_DEVICES',
      'AMD_VISIBLE_DEVICES', 'HABANA_VISIBLE_DEVICES']
  # The keys of the annotations that are new or changed. All of a Service's count when its type changes.
  - name: newAnnotations
    expression: >-
      variables.new.?metadata.?annotations.orValue({}).filter(key,
      variables.new.metadata.annotations[?key] != variables.old.?metadata.?annotations[?key] ||
      variables.kind == 'Service' && variables.new.spec.?type != variables.old.?spec.?type)
  # Annotations configure a shared proxy or load balancer, so those have an allow-list. Other objects may have any,
  # except those that are known to select a device, a network, an address, a cloud role, a DNS name or a volume.
  - name: forbiddenAnnotations
    expression: >-
      variables.newAnnotations.filter(key,
      (variables.kind == 'Ingress' || variables.kind == 'Service' && variables.new.spec.type == 'LoadBalancer' ?
      !['hanse.dev/', 'helm.sh/', 'meta.helm.sh/', 'kubectl.kubernetes.io/', 'vcluster.loft.sh/']
      .exists(prefix, key.startsWith(prefix)) :
      key == 'k8s.v1.cni.cncf.io/networks' || key.contains('cdi.k8s.io/') || key.contains('.nri.io') ||
      ['devices.gke.io/', 'io.katacontainers.', 'io.kubernetes.cri-o.', 'v1.multus-cni.io/', 'cni.projectcalico.org/ip',
      'cni.projectcalico.org/floating', 'cni.projectcalico.org/allowed', 'iam.amazonaws.com/', 'external-dns.',
      'nfs.io/', 'trident.netapp.io/import'].exists(prefix, key.startsWith(prefix))) &&
      !variables.annotations.exists(allowed, key == allowed || allowed.endsWith('/') && key.startsWith(allowed)))
  # The backends of the new and of the old Ingress, as `backend_names.rs` names them.
  - name: backends
    expression: >-
      [variables.new, variables.old].map(ingress, ingress.?spec.?rules.orValue([]).map(rule,
      rule.?http.?paths.orValue([]).filter(path, has(path.backend.service)).map(path,
      (string(path.backend.service.name) + '-' + (has(path.backend.service.port.name) ?
      string(path.backend.service.port.name) : string(path.backend.service.port.number)))
      .split('-').filter(word, word != '').join('-')).join(',')).join(',').split(','))
  - name: reservedBackends
    expression: namespaceObject.metadata.?annotations[?'hanse.dev/reserved-backends'].orValue('').split(',')
  # A backend of another namespace has at least two words after that one's name: a Service and a port.
  - name: confusableBackends
    expression: >-
      variables.kind != 'Ingress' || variables.reservedBackends == [''] ? [] :
      variables.backends[0].filter(backend, backend != '' && variables.reservedBackends.exists(reserved,
      reserved == backend || reserved.endsWith('*') && backend.startsWith(reserved.replace('*', '')) &&
      size(backend.split('-')) > size(reserved.split('-'))) && !(backend in variables.backends[1]))
  - name: deletionGraces
    expression: >-
      request.kind.kind == 'Pod' && request.operation == 'DELETE' && has(request.options.gracePeriodSeconds) ?
      [request.options.gracePeriodSeconds] : []
  - name: limitedGpus
    expression: namespaceObject.metadata.?annotations[?'hanse.dev/limited-gpus'].orValue('').split(',')
  - name: oldClasses
    expression: >-
      request.operation == 'CREATE' ? [] :
      [variables.old.metadata.?annotations[?'volume.beta.kubernetes.io/storage-class']
      .or(variables.old.spec.?storageClassName).orValue('')]
  - name: usesNetworkPolicy
    expression: >-
      request.kind.kind == 'NetworkPolicy' && variables.isSpace && !('NetworkPolicies' in variables.features) &&
      request.userInfo.username != 'hanse:space-user:system:objects' && !variables.isTrusted
validations:
  - messageExpression: >-
      'terminationGracePeriodSeconds must be at most ' + string(variables.max_grace) +
      ", and a probe's at most its pod's"
    expression: >-
      variables.newPods.all(pod, pod.?terminationGracePeriodSeconds.orValue(0) <= variables.max_grace &&
      variables.containers.all(c, [c.?livenessProbe, c.?startupProbe].all(probe,
      probe.?terminationGracePeriodSeconds.orValue(0) <= pod.terminationGracePeriodSeconds)))
  - messageExpression: "'the grace period of a deletion must be at most ' + string(variables.max_grace)"
    expression: >-
      variables.deletionGraces.all(grace, grace <= variables.max_grace ||
      grace <= variables.old.spec.terminationGracePeriodSeconds || variables.isTrusted)
  # A kubelet that is already stopping a container ignores a shorter period, but the quota would stop counting it. A
  # syncer repeats a rejected deletion forever, so it may shorten the default period of a pod that is not terminating.
  - message: a running pod counts until it has stopped, so its grace period cannot be shortened; delete it without one
    expression: >-
      variables.deletionGraces.all(grace, !has(variables.old.spec.nodeName) ||
      variables.old.status.phase in ['Succeeded', 'Failed'] ||
      (has(variables.old.metadata.deletionGracePeriodSeconds) ?
      grace >= variables.old.metadata.deletionGracePeriodSeconds :
      grace >= variables.old.spec.terminationGracePeriodSeconds ||
      !variables.isSpace && variables.old.spec.terminationGracePeriodSeconds <= 30) || variables.isTrusted)
  - message: an eviction cannot change the grace period of a pod; remove gracePeriodSeconds
    expression: "!variables.new.?deleteOptions.?gracePeriodSeconds.hasValue() || variables.isTrusted"
  - message: only the scheduler may choose a node; use a nodeSelector instead of spec.nodeName or a Binding
    expression: >-
      'NodeName' in variables.features ||
      variables.newPods.all(pod, !has(pod.nodeName)) && (request.kind.kind != 'Binding' || variables.isTrusted)
  # The ExtendedResourceToleration plugin adds a toleration for each device that a pod requests.
  - message: >-
      spec.tolerations has a key that is not allowed; remove it, or ask the cluster's administrator to allow it
    expression: >-
      variables.kind != 'Pod' || variables.new.spec.?tolerations.orValue([]).all(t,
      t.?key.orValue('') in variables.tolerations || t in variables.old.?spec.?tolerations.orValue([]) ||
      t.?key.orValue('').contains('/') && !t.key.contains('kubernetes.io/') &&
      variables.containers.exists(c, c.?resources.?limits[?t.key].orValue('0') != '0'))
  - message: spec.priorityClassName is not allowed; remove it, or ask the cluster's administrator to allow it
    expression: >-
      variables.newPods.all(pod, !has(pod.priorityClassName) || pod.priorityClassName in variables.priority_classes)
  - message: spec.runtimeClassName is not allowed; remove it, or ask the cluster's administrator to allow it
    expression: >-
      variables.newPods.all(pod, !has(pod.runtimeClassName) || pod.runtimeClassName in variables.runtime_classes)
  - messageExpression: >-
      'the annotation ' + string(variables.forbiddenAnnotations[0]) +
      " is not allowed; remove it, or ask the cluster's administrator to allow it"
    expression: >-
      !(variables.kind in ['Ingress', 'PersistentVolumeClaim', 'Pod', 'Service']) ||
      size(variables.forbiddenAnnotations) == 0 || variables.isTrustedUpdate
  - message: a required podAntiAffinity must not select other namespaces; remove namespaces and namespaceSelector
    expression: >-
      variables.newPods.all(pod,
      pod.?affinity.?podAntiAffinity.?requiredDuringSchedulingIgnoredDuringExecution.orValue([]).all(term,
      !has(term.namespaceSelector) && term.?namespaces.orValue([]).all(name, name == request.namespace)))
  # The kubelet mounts the other types, such as nfs and gitRepo, as root and from the node's network. vCluster replaces
  # an ephemeral volume with a claim.
  - message: spec.volumes has a type or a CSI driver that is not allowed; use a PersistentVolumeClaim
    expression: >-
      variables.newPods.all(pod, pod.?volumes.orValue([]).all(v,
      has(v.configMap) || has(v.downwardAPI) || has(v.emptyDir) || has(v.image) || has(v.persistentVolumeClaim) ||
      has(v.projected) || has(v.secret) || has(v.ephemeral) && variables.isSpace ||
      has(v.csi) && v.csi.driver in variables.csi_drivers))
  - message: a postStart hook can keep a deleted pod running; remove it, or ask the cluster's administrator to allow it
    expression: >-
      'PostStart' in variables.features ||
      variables.newPods.all(pod, variables.containers.all(c, !c.?lifecycle.?postStart.hasValue()))
  # No NetworkPolicy applies to the kubelet.
  - message: a probe or a lifecycle hook must not name a host; remove that field
    expression: >-
      variables.newPods.all(pod, variables.containers.all(c,
      [c.?livenessProbe, c.?readinessProbe, c.?startupProbe, c.?lifecycle.?postStart, c.?lifecycle.?preStop].all(action,
      !action.?httpGet.?host.hasValue() && !action.?tcpSocket.?host.hasValue())))
  # A ResourceQuota counts only the resources that it names.
  - message: >-
      a quota limits GPUs, but not this MIG or shared GPU resource; ask an administrator to add it to the quota
    expression: >-
      variables.newPods.all(pod, variables.containers.all(c, c.?resources.?limits.orValue({}).all(name,
      !name.contains('/') || name in variables.limitedGpus || !(name.split('/')[0] + '/gpu' in variables.limitedGpus) ||
      variables.other_devices.exists(device, name.split('/')[1].startsWith(device)))))
  - message: >-
      a container cannot choose its GPUs; remove variables such as NVIDIA_VISIBLE_DEVICES, envFrom prefixes that begin
      their names, and mounts in nvidia-container-devices, and request a resource such as nvidia.com/gpu
    expression: >-
      variables.newContainers.all(c,
      c.?env.orValue([]).all(e, !(e.name in variables.deviceVariables) || e.?value.orValue('') in ['none', 'void']) &&
      c.?envFrom.orValue([]).all(e, !has(e.prefix) || !variables.deviceVariables.exists(v, v.startsWith(e.prefix))) &&
      c.?volumeMounts.orValue([]).all(mount, !mount.mountPath.contains('nvidia-container-devices')))
  - message: a key such as NVIDIA_VISIBLE_DEVICES would let a container choose its GPUs through envFrom; remove it
    expression: >-
      !(variables.kind in ['ConfigMap', 'Secret']) || variables.deviceVariables.all(key,
      !variables.new.?data[?key].hasValue() || variables.new.?data[?key] == variables.old.?data[?key])
  - message: dynamically allocated devices are not allowed; request a resource such as nvidia.com/gpu instead
    expression: >-
      'ResourceClaims' in variables.features || variables.newPods.all(pod, !has(pod.resourceClaims) &&
      variables.containers.all(c, c.?resources.?requests.orValue({}).all(name, !name.startsWith('deviceclass.'))))
  # An ingress controller follows an ExternalName to the Service of another tenant.
  - message: this type of Service is not allowed; use ClusterIP, or ask the cluster's administrator to allow it
    expression: >-
      variables.kind != 'Service' || variables.new.spec.type == 'ClusterIP' ||
      variables.new.spec.type in variables.features ||
      variables.new.spec.type == variables.old.?spec.?type.orValue('') &&
      variables.new.spec.?externalName == variables.old.spec.?externalName &&
      size(variables.new.spec.?ports.orValue([])) <= size(variables.old.spec.?ports.orValue([]))
  - message: spec.externalIPs and spec.loadBalancerIP can capture the traffic of others; remove them
    expression: >-
      request.kind.kind != 'Service' || 'ExternalIPs' in variables.features ||
      variables.new.spec.?externalIPs.orValue([]).all(ip, ip in variables.old.?spec.?externalIPs.orValue([])) &&
      (variables.kind == '' ||
      variables.new.spec.?loadBalancerIP.orValue('') in ['', string(variables.old.?spec.?loadBalancerIP.orValue(''))])
  # CVE-2021-25740: proxies and load balancers connect to these addresses, whatever the NetworkPolicies say.
  - message: endpoints with their own addresses can lead to other tenants; give the Service a selector
    expression: >-
      !(request.kind.kind in ['Endpoints', 'EndpointSlice']) || 'Endpoints' in variables.features ||
      ['subsets', 'endpoints'].all(field, !(field in variables.new) || variables.new[field] == null ||
      variables.new[field] == variables.old[?field].orValue([])) || variables.isTrusted
  - messageExpression: >-
      'an Ingress needs hosts in the domains [' + variables.ingress_domains.map(d, string(d)).join(', ') +
      "] and no default backend; ask the cluster's administrator for a domain"
    expression: >-
      variables.kind != 'Ingress' || variables.new.spec == variables.old.?spec.orValue({}) ||
      '*' in variables.ingress_domains ||
      !has(variables.new.spec.defaultBackend) &&
      (variables.new.spec.?rules.orValue([]).map(rule, dyn([rule.?host.orValue('')])) +
      variables.new.spec.?tls.orValue([]).map(tls, dyn(tls.?hosts.orValue([])))).all(hosts, hosts.all(host,
      variables.ingress_domains.exists(d, d != '' &&
      ('.' + host).endsWith('.' + d.replace('{namespace}', request.namespace)))))
  - messageExpression: >-
      'the Service and port ' + variables.confusableBackends[0] +
      ' could be confused with those of a namespace with a similar name; ' + ('*' in variables.reservedBackends ?
      'so could any other, so use a space or vCluster with another name' : 'rename the Service')
    expression: size(variables.confusableBackends) == 0
  - messageExpression: >-
      'spec.storageClassName must be one of [' + variables.storage_classes.map(c, string(c)).join(', ') +
      "]; ask the cluster's administrator for others"
    expression: >-
      variables.kind != 'PersistentVolumeClaim' ||
      [variables.new.metadata.?annotations[?'volume.beta.kubernetes.io/storage-class']
      .or(variables.new.spec.?storageClassName).orValue('')].all(class,
      class in variables.storage_classes || class in variables.oldClasses)
  # A controller creates the claims of a StatefulSet for its user, so only its updates are trusted.
  - message: a claim cannot choose an existing volume; remove volumeName, selector and dataSourceRef.namespace
    expression: >-
      variables.kind != 'PersistentVolumeClaim' || 'VolumeName' in variables.features ||
      (request.operation == 'CREATE' ?
      !has(variables.new.spec.volumeName) && !has(variables.new.spec.selector) &&
      variables.new.spec.?dataSourceRef[?'namespace'].orValue(request.namespace) == request.namespace :
      variables.new.spec.?volumeName == variables.old.spec.?volumeName || variables.isTrusted)
  # These two are in the claim's namespace. A populator can read from anywhere.
  - message: the data source of a claim must be a PersistentVolumeClaim or a VolumeSnapshot
    expression: >-
      variables.kind != 'PersistentVolumeClaim' || request.operation != 'CREATE' ||
      'VolumeName' in variables.features || [variables.new.spec.?dataSource, variables.new.spec.?dataSourceRef]
      .all(source, source.?kind.orValue('') in ['', 'PersistentVolumeClaim', 'VolumeSnapshot'])
  - message: this NetworkPolicy belongs to the space; change the space's objects or its template instead
    expression: >-
      !variables.usesNetworkPolicy || !('hanse.dev/applied' in variables.oldLabels) &&
      [variables.new, variables.old].all(policy, !policy.?metadata.?name.orValue('').startsWith('hanse-space-'))
  - message: each rule must select only pods of this namespace; put other rules in the space's objects or its template
    expression: >-
      !variables.usesNetworkPolicy || variables.new.?spec == variables.old.?spec ||
      (variables.new.?spec.?ingress.orValue([]).map(rule, rule.?from.orValue([])) +
      variables.new.?spec.?egress.orValue([]).map(rule, rule.?to.orValue([]))).all(peers,
      size(peers) > 0 && peers.all(peer, !has(peer.ipBlock) && !has(peer.namespaceSelector)))
  # The NetworkPolicies of the vCluster chart exempt such pods, and those with app=loft in every namespace.
  - message: the labels app=loft and app=vcluster-snapshot are reserved; use another value
    expression: >-
      variables.kind != 'Pod' || !(variables.labels[?'app'].orValue('') in ['loft', 'vcluster-snapshot']) ||
      variables.labels[?'app'] == variables.oldLabels[?'app']
  # The control plane would write to any file or URL that the request names.
  - message: a tenant cannot request a snapshot or a restore from its control plane; remove that label
    expression: >-
      !variables.isSynced ||
      !['vcluster.loft.sh/snapshot-request', 'vcluster.loft.sh/restore-request'].exists(key, key in variables.labels)
  - message: a tenant cannot add a revision to the release of its own vCluster; change the label name
    expression: >-
      !variables.isSynced || request.kind.kind != 'Secret' || variables.labels[?'owner'].orValue('') != 'helm' ||
      variables.labels[?'name'] != variables.labels[?'vcluster.loft.sh/managed-by']
