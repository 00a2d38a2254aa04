what: 'NodeLocal DNSCache behind a CiliumLocalRedirectPolicy: queries end at pods with `k8s-app: node-local-dns`, and the
  policy must allow them.'
source: https://github.com/cilium/cilium-cli/pull/995; https://github.com/cilium/cilium/issues/20055
recording: azure-cilium
right: {NET-POL-013: met}
objects:
  Pod kube-system/node-local-dns-x:
    metadata:
      labels: {k8s-app: node-local-dns}
    spec:
      nodeName: crdb-<region>-node1
      containers:
      - {name: cache}
    status: {phase: Running, podIP: 10.10.0.77}
  CiliumLocalRedirectPolicy kube-system/nodelocaldns:
    apiVersion: cilium.io/v2
    spec:
      redirectFrontend:
        serviceMatcher: {serviceName: kube-dns, namespace: kube-system}
      redirectBackend:
        localEndpointSelector:
          matchLabels: {k8s-app: node-local-dns}
  CiliumClusterwideNetworkPolicy x:
    apiVersion: cilium.io/v2
    spec:
      endpointSelector:
        matchLabels: {app: cockroachdb}
      egress:
      - toEndpoints:
        - matchLabels: {'k8s:io.kubernetes.pod.namespace': kube-system, k8s-app: node-local-dns, io.cilium.k8s.policy.cluster: crdb-cilium-<region>}
        toPorts:
        - ports:
          - {port: '53', protocol: UDP}
          - {port: '53', protocol: TCP}
only_in:
  westus:
    objects:
      Pod kube-system/node-local-dns-x:
        status: {podIP: 10.11.0.77}
twin:
  objects:
    CiliumClusterwideNetworkPolicy x:
      spec:
        egress:
        - toEndpoints:
          - matchLabels: {'k8s:io.kubernetes.pod.namespace': kube-system, k8s-app: node-local-dns, io.cilium.k8s.policy.cluster: crdb-cilium-<region>}
          toPorts:
          - ports:
            - {port: '9253', protocol: TCP}
  right: {NET-POL-013: violated}
