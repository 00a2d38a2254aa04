what: The only egress policy of the database has an invalid ingress rule. Cilium rejects the whole object, so egress is open.
  The older copy for test pods is valid.
source: https://github.com/cilium/cilium/blob/main/pkg/policy/api/rule_validation.go
recording: azure-cilium
right: {NET-POL-013: violated, NET-POL-014: violated}
objects:
  CiliumClusterwideNetworkPolicy crdb-geography-isolation:
    spec:
      egress: []
  CiliumNetworkPolicy meshproof/out:
    apiVersion: cilium.io/v2
    spec:
      endpointSelector:
        matchLabels: {app: cockroachdb}
      egress:
      - toEndpoints:
        - matchLabels: {'k8s:io.kubernetes.pod.namespace': kube-system, k8s-app: kube-dns, io.cilium.k8s.policy.cluster: crdb-cilium-<region>}
        toPorts:
        - ports:
          - {port: '53', protocol: UDP}
          - {port: '53', protocol: TCP}
      - toEndpoints:
        - matchLabels: {app: cockroachdb}
          matchExpressions:
          - key: k8s:io.kubernetes.pod.namespace
            operator: In
            values: [eastus, westus, meshproof]
          - key: io.cilium.k8s.policy.cluster
            operator: In
            values: [crdb-cilium-eastus, crdb-cilium-westus]
        toPorts:
        - ports:
          - {port: '26257', protocol: TCP}
          - {port: '8080', protocol: TCP}
      - toEndpoints:
        - matchLabels: {app: database-store, io.cilium.k8s.policy.cluster: crdb-cilium-<region>}
          matchExpressions:
          - key: k8s:io.kubernetes.pod.namespace
            operator: In
            values: [<ns>, meshproof]
        toPorts:
        - ports:
          - {port: '2379', protocol: TCP}
  CiliumNetworkPolicy <ns>/out:
    apiVersion: cilium.io/v2
    status:
      conditions:
      - {type: Valid, status: 'False', message: combining FromEndpoints and FromEntities is not supported yet}
    spec:
      endpointSelector:
        matchLabels: {app: cockroachdb}
      egress:
      - toEndpoints:
        - matchLabels: {'k8s:io.kubernetes.pod.namespace': kube-system, k8s-app: kube-dns, io.cilium.k8s.policy.cluster: crdb-cilium-<region>}
        toPorts:
        - ports:
          - {port: '53', protocol: UDP}
          - {port: '53', protocol: TCP}
      - toEndpoints:
        - matchLabels: {app: cockroachdb}
          matchExpressions:
          - key: k8s:io.kubernetes.pod.namespace
            operator: In
            values: [eastus, westus, meshproof]
          - key: io.cilium.k8s.policy.cluster
            operator: In
            values: [crdb-cilium-eastus, crdb-cilium-westus]
        toPorts:
        - ports:
          - {port: '26257', protocol: TCP}
          - {port: '8080', protocol: TCP}
      - toEndpoints:
        - matchLabels: {app: database-store, io.cilium.k8s.policy.cluster: crdb-cilium-<region>}
          matchExpressions:
          - key: k8s:io.kubernetes.pod.namespace
            operator: In
            values: [<ns>, meshproof]
        toPorts:
        - ports:
          - {port: '2379', protocol: TCP}
      ingress:
      - fromEndpoints:
        - matchLabels: {app: cockroachdb, 'k8s:io.kubernetes.pod.namespace': <ns>, io.cilium.k8s.policy.cluster: crdb-cilium-<region>}
        fromEntities: [host]
        toPorts:
        - ports:
          - {port: '26257', protocol: TCP}
twin:
  objects:
    CiliumNetworkPolicy <ns>/out:
      status: null
      spec:
        ingress: []
  right: {NET-POL-013: met}
