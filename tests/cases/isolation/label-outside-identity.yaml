what: A Deny selects its pods by `topology.kubernetes.io/region`, which Cilium leaves out of identities. The Allow beside
  it takes effect.
source: https://github.com/cilium/cilium/blob/main/pkg/labelsfilter/filter.go (defaultLabelPrefixCfg)
recording: azure-cilium
right: {NET-POL-011: violated}
objects:
  CiliumNetworkPolicy <ns>/x:
    apiVersion: cilium.io/v2
    spec:
      endpointSelector:
        matchLabels: {app: cockroachdb}
      ingress:
      - fromEndpoints:
        - matchLabels: {'k8s:io.kubernetes.pod.namespace': default, io.cilium.k8s.policy.cluster: crdb-cilium-<region>}
        toPorts:
        - ports:
          - {port: '26257', protocol: TCP}
  CiliumNetworkPolicy <ns>/g:
    apiVersion: cilium.io/v2
    spec:
      endpointSelector:
        matchLabels: {topology.kubernetes.io/region: <region>}
      ingressDeny:
      - fromEndpoints:
        - matchLabels: {'k8s:io.kubernetes.pod.namespace': default, io.cilium.k8s.policy.cluster: crdb-cilium-<region>}
cilium: 1.20.0
twin:
  objects:
    CiliumNetworkPolicy <ns>/g:
      spec:
        endpointSelector:
          matchLabels: {topology.kubernetes.io/region: null, app: cockroachdb}
  right: {NET-POL-011: met}
