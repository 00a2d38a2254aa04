# Responses of kube-apiserver v1.34.3 to a dry run of a hostNetwork probe pod. `right` must be in the explanation.
quota-needs-limit:
  status: 403
  message: 'pods "meshproof-dry-run" is forbidden: failed quota: compute: must specify limits.cpu for: probe'
  right: probes.resources
quota-exceeded:
  status: 403
  message: 'pods "meshproof-dry-run" is forbidden: exceeded quota: compute, requested: limits.memory=256Mi, used:
    limits.memory=0, limited: limits.memory=200Mi'
  right: probes.resources
limit-range-max:
  status: 403
  message: 'pods "meshproof-dry-run" is forbidden: maximum memory usage per Container is 100Mi, but limit is 256Mi'
  right: probes.resources
limit-range-min:
  status: 403
  message: 'pods "meshproof-dry-run" is forbidden: minimum memory usage per Container is 64Mi, but request is 32Mi'
  right: probes.resources
limit-range-ratio:
  status: 403
  message: 'pods "meshproof-dry-run" is forbidden: memory max limit to request ratio per Container is 2, but provided
    ratio is 8.000000'
  right: probes.resources
limit-range-default:
  status: 422
  message: 'Pod "meshproof-dry-run" is invalid: spec.containers[0].resources.requests: Invalid value: "20m": must
    be less than or equal to cpu limit of 10m'
  right: probes.resources
pod-security-baseline:
  status: 403
  message: 'pods "meshproof-dry-run" is forbidden: violates PodSecurity "baseline:latest": non-default capabilities
    (container "probe" must not include "NET_RAW" in securityContext.capabilities.add), host namespaces (hostNetwork=true)'
  right: probes.host_network
pod-security-restricted:
  status: 403
  message: 'pods "meshproof-dry-run" is forbidden: violates PodSecurity "restricted:latest": host namespaces (hostNetwork=true),
    unrestricted capabilities (container "probe" must not include "NET_RAW" in securityContext.capabilities.add),
    runAsNonRoot != true (pod must not set securityContext.runAsNonRoot=false), runAsUser=0 (pod must not set runAsUser=0)'
  right: probes.host_network
webhook-denial:
  status: 400
  message: 'admission webhook "labels.example.com" denied the request: label team is required'
  right: probes.labels
webhook-down:
  status: 500
  message: 'Internal error occurred: failed calling webhook "labels.example.com": failed to call webhook: Post "https://127.0.0.1:1/?timeout=10s":
    dial tcp 127.0.0.1:1: connect: connection refused'
  right: why that webhook fails
admission-policy:
  status: 422
  message: 'pods "meshproof-dry-run" is forbidden: ValidatingAdmissionPolicy ''team'' with binding ''team'' denied
    request: failed expression: ''team'' in object.metadata.labels'
  right: probes.labels
priority-class:
  status: 403
  message: 'pods "meshproof-dry-run" is forbidden: no PriorityClass with name missing was found'
  right: probes.priority_class
