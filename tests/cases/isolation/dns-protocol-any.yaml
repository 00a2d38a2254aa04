what: 'The DNS rule of Cilium''s own examples: port 53, protocol ANY. SCTP is off by default.'
source: https://github.com/cilium/cilium/blob/main/examples/policies/l7/dns/dns.yaml; pkg/defaults/defaults.go (EnableSCTP)
recording: azure-cilium
right: {NET-POL-013: met}
objects:
  CiliumClusterwideNetworkPolicy x:
    apiVersion: cilium.io/v2
    spec:
      endpointSelector:
        matchLabels: {app: cockroachdb}
      egress:
      - toEndpoints:
        - matchLabels: {'k8s:io.kubernetes.pod.namespace': kube-system, 'k8s:k8s-app': kube-dns, io.cilium.k8s.policy.cluster: crdb-cilium-<region>}
        toPorts:
        - ports:
          - {port: '53', protocol: ANY}
          rules:
            dns:
            - {matchPattern: '*'}
twin:
  objects:
    CiliumClusterwideNetworkPolicy x:
      spec:
        egress:
        - toEndpoints:
          - matchLabels: {'k8s:io.kubernetes.pod.namespace': kube-system, 'k8s:k8s-app': kube-dns, io.cilium.k8s.policy.cluster: crdb-cilium-<region>}
          toPorts:
          - ports:
            - {port: '54', protocol: ANY}
  right: {NET-POL-013: violated}
