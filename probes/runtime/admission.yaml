# The ValidatingAdmissionPolicy for the verifier or the disruptor. rbac.py adds the names, and these variables:
#   probeNamespace, image, serviceAccounts, priorityClass, requests, limits   from the environment file
#   capabilities                                    what the tier allows in the probe namespace
#   execTargets, deleteTargets                      the user's pods that the roles name: NAMESPACE/POD or NAMESPACE/*
#   outageNamespace, timerAccount, partitionImage   for the pods of outages; the verifier has no such namespace
failurePolicy: Fail
matchConstraints:
  resourceRules:
    - {apiGroups: [""], apiVersions: ["*"], resources: [pods], operations: [CREATE, UPDATE, DELETE]}
    - {apiGroups: [""], apiVersions: ["*"], resources: [pods/exec], operations: [CONNECT]}
    - {apiGroups: [""], apiVersions: ["*"], resources: [services, podtemplates], operations: [CREATE]}
    # A controller creates their pods under its own identity, so the template has to be checked.
    - {apiGroups: [batch, apps], apiVersions: ["*"], resources: [jobs, daemonsets], operations: [CREATE, UPDATE, DELETE]}
variables:
  - name: pods
    expression: >-
      !(request.operation in ['CREATE', 'UPDATE']) || request.resource.resource == 'services' ? []
      : [request.resource.resource == 'pods' ? dyn(object)
      : request.resource.resource == 'podtemplates' ? dyn(object).template : dyn(object).spec.template]
  - name: containers
    expression: >-
      size(variables.pods) == 0 ? []
      : variables.pods[0].spec.containers + variables.pods[0].spec.?initContainers.orValue([])
  - name: isOutage
    expression: request.namespace == variables.outageNamespace
  - name: allowedCapabilities
    expression: >-
      variables.isOutage && variables.partitionImage != '' ? ['NET_ADMIN']
      : request.namespace == variables.probeNamespace ? variables.capabilities : []
  - name: isTimer
    expression: >-
      variables.isOutage &&
      variables.pods.all(p, p.spec.?serviceAccountName.orValue('default') == variables.timerAccount)
validations:
  - message: only probe pods and their Jobs may be changed or deleted
    expression: >-
      request.operation in ['CREATE', 'CONNECT'] || variables.isOutage ||
      request.operation == 'DELETE' && request.resource.resource == 'pods' &&
      ['*', request.name].exists(name, request.namespace + '/' + name in variables.deleteTargets) ||
      'meshproof/owned' in oldObject.metadata.?labels.orValue({})
  - message: the pod does not have the labels of a probe pod
    expression: >-
      variables.pods.all(p, p.metadata.?labels.orValue({}).exists(key, key in ['meshproof/owned', 'meshproof/outage']))
  - message: the image is not probes.image
    expression: >-
      variables.containers.all(c, c.image == variables.image || variables.isOutage && c.image == variables.partitionImage)
  - message: the pod may not have volumes, or read Secrets and ConfigMaps
    expression: >-
      variables.pods.all(p, p.spec.?volumes.orValue([]).all(v,
      variables.isTimer && has(v.projected) && v.projected.sources.all(source, !has(source.secret)))) &&
      variables.containers.all(c, !has(c.envFrom) && c.?env.orValue([]).all(e, !has(e.valueFrom)))
  - message: the pod may not use this ServiceAccount, or mount its token
    expression: >-
      variables.isTimer || variables.pods.all(p, p.spec.?automountServiceAccountToken.orValue(true) == false &&
      p.spec.?serviceAccountName.orValue('default') in variables.serviceAccounts)
  - message: the pod may not use the host's namespaces or ports at this tier
    expression: >-
      variables.pods.all(p, !p.spec.?hostIPC.orValue(false) &&
      (!p.spec.?hostPID.orValue(false) || 'SYS_ADMIN' in variables.allowedCapabilities) &&
      (!p.spec.?hostNetwork.orValue(false) || size(variables.allowedCapabilities) > 0)) &&
      variables.containers.all(c, !has(c.ports))
  - message: the container must drop all capabilities, and may add only those of the tier
    expression: >-
      variables.containers.all(c, !c.?securityContext.?privileged.orValue(false) &&
      'ALL' in c.?securityContext.?capabilities.?drop.orValue([]) &&
      c.?securityContext.?capabilities.?add.orValue([]).all(name, name in variables.allowedCapabilities))
  - message: the container must not run as root or escalate its privileges at this tier
    expression: >-
      size(variables.allowedCapabilities) > 0 || variables.containers.all(c,
      c.?securityContext.?allowPrivilegeEscalation.orValue(true) == false &&
      c.?securityContext.?runAsNonRoot.orValue(variables.pods[0].spec.?securityContext.?runAsNonRoot.orValue(false)))
  # Your own namespaces, in which client pods and the test pods of flows run, may have no Pod Security level.
  - message: the pod must keep the default seccomp, AppArmor and SELinux confinement at this tier
    expression: >-
      size(variables.allowedCapabilities) > 0 || variables.pods.all(p, variables.containers.all(c,
      c.?securityContext.?seccompProfile.?type.orValue(p.spec.?securityContext.?seccompProfile.?type.orValue(''))
      == 'RuntimeDefault' &&
      c.?securityContext.?appArmorProfile.?type.orValue('') != 'Unconfined' &&
      c.?securityContext.?seLinuxOptions.?type.orValue('') == '') &&
      p.spec.?securityContext.?appArmorProfile.?type.orValue('') != 'Unconfined' &&
      p.spec.?securityContext.?seLinuxOptions.?type.orValue('') == '')
  # The kubelet sends their requests from the host network.
  - message: the container may not have health probes or lifecycle hooks at this tier
    expression: >-
      size(variables.allowedCapabilities) > 0 || variables.containers.all(c,
      !has(c.livenessProbe) && !has(c.readinessProbe) && !has(c.startupProbe) && !has(c.lifecycle))
  # The pods of an outage have the cluster's default class instead, so that no ordinary pod preempts them.
  - message: the pod may use only the PriorityClass of the probes
    expression: >-
      variables.pods.all(p, p.spec.?priorityClassName.orValue('') == variables.priorityClass ||
      variables.isOutage && !p.spec.?priorityClassName.orValue('').startsWith('system-'))
  # The scheduler preempts nothing for a pod that is bound. Only a disruptive run tests scheduling.
  - message: the pod must be bound to a node, and may not repel other pods
    expression: >-
      variables.pods.all(p, !p.spec.?affinity.?podAntiAffinity.hasValue() &&
      (p.spec.?nodeName.orValue('') != '' || variables.outageNamespace != ''))
  - message: the pod may have one container within probes.resources, which must cover the defaults of a LimitRange
    expression: >-
      variables.isOutage || size(variables.containers) <= 1 &&
      variables.pods.all(p, !has(p.spec.resources) && !has(p.spec.resourceClaims)) &&
      variables.containers.all(c,
      c.?resources.?requests.orValue({}).all(name, name in variables.requests &&
      !quantity(c.resources.requests[name]).isGreaterThan(quantity(variables.requests[name]))) &&
      variables.limits.all(name, name in c.?resources.?limits.orValue({}) &&
      !quantity(c.resources.limits[name]).isGreaterThan(quantity(variables.limits[name]))))
  - message: the container must have a read-only root filesystem
    expression: variables.containers.all(c, c.?securityContext.?readOnlyRootFilesystem.orValue(false))
  # With a selector of its own choice, it would adopt and delete other pods.
  - message: the Job may neither run nor select pods
    expression: >-
      request.resource.resource != 'jobs' || request.operation == 'DELETE' || variables.isOutage ||
      dyn(object).spec.parallelism == 0 && !dyn(object).spec.?manualSelector.orValue(false)
  # Otherwise it could take the name that a StatefulSet needs for its next pod.
  - message: the name must start with probe- or meshproof-
    expression: >-
      request.operation != 'CREATE' || size(variables.pods) == 0 || object.metadata.name.matches('^(probe|meshproof)-')
  # An exec request has the pod's name, but not its labels.
  - message: exec is allowed only in probe pods
    expression: >-
      request.operation != 'CONNECT' || variables.isOutage || request.name.startsWith('probe-') ||
      ['*', request.name].exists(name, request.namespace + '/' + name in variables.execTargets)
  - message: the Service may not have external IPs or a load balancer
    expression: >-
      request.resource.resource != 'services' ||
      !has(dyn(object).spec.externalIPs) && dyn(object).spec.type in ['ClusterIP', 'NodePort']
  # It would expose a pod on every node's address. Only the probes from nodes need one.
  - message: the Service may not have a NodePort at this tier
    expression: >-
      request.resource.resource != 'services' || size(variables.capabilities) > 0 || dyn(object).spec.type != 'NodePort'
