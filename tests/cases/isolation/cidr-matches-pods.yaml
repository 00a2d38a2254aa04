what: 'With `policy-cidr-match-mode: pods` (Cilium 1.20) a CIDR rule admits every pod of one node.'
source: https://docs.cilium.io/en/stable/security/policy/layer3/ (selecting pods or nodes with CIDR); cilium pull 45194
recording: azure-cilium
cilium: 1.20.0
right: {NET-POL-011: violated}
objects:
  ConfigMap kube-system/cilium-config:
    data: {policy-cidr-match-mode: pods, policy-default-local-cluster: 'false'}
only_in:
  eastus:
    objects:
      CiliumNetworkPolicy <ns>/x:
        apiVersion: cilium.io/v2
        spec:
          endpointSelector:
            matchLabels: {app: cockroachdb}
          ingress:
          - fromCIDR: [10.10.2.0/24]
            toPorts:
            - ports:
              - {port: '26257', protocol: TCP}
twin:
  objects:
    ConfigMap kube-system/cilium-config:
      data: {policy-cidr-match-mode: ''}
  right: {NET-POL-011: met}
