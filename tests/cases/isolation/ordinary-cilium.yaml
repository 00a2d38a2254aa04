what: One CiliumNetworkPolicy in the database's namespace. Only the selectors for remote pods state a scope.
source: Cilium's manual (policy language, policy enforcement modes, identity-relevant labels, agent flags)
recording: azure-cilium
recorded policies: false
cilium: 1.19.4
right: {ingress: met, egress: met, internal: met, NET-POL-003: met, NET-POL-004: met, NET-POL-014: met,
  NET-POL-019: met}
objects:
  ConfigMap kube-system/cilium-config:
    data: {policy-default-local-cluster: 'true'}
  CiliumNetworkPolicy <ns>/database:
    apiVersion: cilium.io/v2
    spec:
      endpointSelector: &database {matchLabels: {app: cockroachdb}}
      ingress:
      - fromEndpoints:
        - matchLabels: {app: cockroachdb-client}
        - &members
          matchLabels: {app: cockroachdb}
          matchExpressions:
          - {key: io.kubernetes.pod.namespace, operator: In, values: [eastus, westus]}
          - {key: io.cilium.k8s.policy.cluster, operator: In, values: [crdb-cilium-eastus, crdb-cilium-westus]}
        toPorts: &ports [{ports: [{port: '26257', protocol: TCP}, {port: '8080', protocol: TCP}]}]
      egress:
      - {toEndpoints: [*members], toPorts: *ports}
      - toEndpoints: [{matchLabels: {'k8s:io.kubernetes.pod.namespace': kube-system, 'k8s:k8s-app': kube-dns}}]
        toPorts: [{ports: [{port: '53', protocol: ANY}], rules: {dns: [{matchPattern: '*'}]}}]
variants:
  clients-of-another-namespace:
    roles: {client: {namespaces: [shop]}}
    right: {ingress: violated}
  clients-of-another-account:
    roles: {client: {namespaces: [eastus, westus], service_account: shop}}
    right: {ingress: violated}
  no-cluster-label:
    objects: &unscoped
      CiliumNetworkPolicy <ns>/database: {spec: {ingress: [{fromEndpoints: [*database], toPorts: *ports}]}}
    right: {NET-POL-019: violated}
  no-cluster-label-and-all-clusters-by-default:
    objects:
      <<: *unscoped
      ConfigMap kube-system/cilium-config: {data: {policy-default-local-cluster: 'false'}}
    right: {NET-POL-019: met}
  only-kubernetes-policy:
    objects: &kubernetes
      CiliumNetworkPolicy <ns>/database: null
      NetworkPolicy <ns>/database:
        apiVersion: networking.k8s.io/v1
        spec: {podSelector: *database, policyTypes: [Ingress, Egress], ingress: [{from: [{podSelector: *database}], ports: [{port: 26257}]}]}
    right: {ingress: met, NET-POL-004: met, NET-POL-014: met, NET-POL-019: not-applicable}
  kubernetes-policy-turned-off:
    objects:
      <<: *kubernetes
      ConfigMap kube-system/cilium-config: {data: {enable-k8s-networkpolicy: 'false'}}
    right: {ingress: violated, NET-POL-014: violated}
    names: enable-k8s-networkpolicy
  audit-mode:
    objects: &audit {ConfigMap kube-system/cilium-config: {data: {policy-audit-mode: 'True'}}}
    right: {ingress: violated, egress: violated}
    names: policy-audit-mode
  audit-mode-with-native-routing:
    cni: native
    objects: *audit
    right: {ingress: violated}
  native-routing:
    cni: native
    right: {ingress: met, egress: met}
  native-routing-and-remote-pod-cidr:
    cni: native
    only_in:
      eastus:
        objects:
          CiliumNetworkPolicy <ns>/x: {apiVersion: cilium.io/v2, spec: {endpointSelector: {}, ingress: [{fromCIDR: [10.11.0.0/16]}]}}
    right: {ingress: violated}
  audit-mode-on-some-nodes:
    objects: {CiliumNodeConfig kube-system/canary: {apiVersion: cilium.io/v2, spec: {defaults: {policy-audit-mode: 'true'}}}}
    right: {egress: inconclusive}
    names: CiliumNodeConfig canary
  audit-mode-by-argument:
    objects:
      Pod kube-system/cilium-x:
        metadata: {labels: {k8s-app: cilium}}
        spec: {hostNetwork: true, containers: [{image: 'cilium:v1.19.4', args: [--policy-audit-mode, --debug]}]}
    right: {egress: inconclusive}
    names: policy-audit-mode=true
  enforcement-off:
    objects: {ConfigMap kube-system/cilium-config: {data: {enable-policy: Never}}}
    right: {ingress: violated}
    names: enable-policy=never
  unknown-cidr-mode:
    objects: {ConfigMap kube-system/cilium-config: {data: {policy-cidr-match-mode: 'nodes,services'}}}
    right: {ingress: inconclusive}
  sctp-enabled:
    objects: {ConfigMap kube-system/cilium-config: {data: {enable-sctp: 'true'}}}
    right: {egress: violated}
    names: SCTP 53
  label-excluded:
    objects: {ConfigMap kube-system/cilium-config: {data: {labels: '!job-name k8s:!app'}}}
    right: {ingress: violated, NET-POL-014: violated}
  label-not-included:
    objects: {ConfigMap kube-system/cilium-config: {data: {labels: k8s-app}}}
    right: {ingress: violated}
  label-included:
    objects: {ConfigMap kube-system/cilium-config: {data: {labels: k8s-app app$}}}
    right: {ingress: met, egress: met}
  label-filter-in-a-file:
    objects: {ConfigMap kube-system/cilium-config: {data: {label-prefix-file: /etc/labels.json}}}
    right: {ingress: inconclusive}
  denied-peers-by-excluded-label:
    objects:
      CiliumNetworkPolicy <ns>/x:
        apiVersion: cilium.io/v2
        spec:
          endpointSelector: *database
          ingress: [{fromEndpoints: [{matchLabels: {pod-template-hash: a, app: tool}}, {matchLabels: {app: tool}}]}]
          ingressDeny: [{fromEndpoints: [{matchExpressions: [{key: pod-template-hash, operator: Exists}]}]}]
    right: {ingress: violated}
  topology-label-in-an-old-release:
    cilium: 1.18.2
    objects:
      CiliumNetworkPolicy <ns>/x:
        apiVersion: cilium.io/v2
        spec: {endpointSelector: *database, ingress: [{fromEndpoints: [{matchLabels: {topology.kubernetes.io/zone: a}}]}]}
    right: {ingress: inconclusive}
  source-address-not-verified:
    objects: {ConfigMap kube-system/cilium-config: {data: {enable-source-ip-verification: 'false'}}}
    right: {ingress: inconclusive, egress: met}
  source-address-verification-delegated:
    objects: {Namespace default: {metadata: {annotations: {config.cilium.io/delegate-source-ip-verification: '1'}}}}
    right: {ingress: inconclusive}
  l7-rules-without-proxy:
    objects: {ConfigMap kube-system/cilium-config: {data: {enable-l7-proxy: 'false'}}}
    right: {ingress: inconclusive, NET-POL-014: inconclusive}
  invalid-without-status:
    objects: {CiliumNetworkPolicy <ns>/database: {spec: {ingress: [{fromEndpoints: [*members], fromEntities: [host], toPorts: *ports}]}}}
    right: {egress: inconclusive, NET-POL-014: inconclusive}
  rejected-by-one-node:
    objects: {CiliumNetworkPolicy <ns>/database: {status: {nodes: {a: {error: unable to parse}}}}}
    right: {ingress: violated}
    names: unable to parse
  rejected-policy-of-other-pods:
    objects:
      CiliumNetworkPolicy <ns>/x:
        apiVersion: cilium.io/v2
        status: {conditions: [{type: Valid, status: 'False'}]}
        spec: {endpointSelector: {matchLabels: {app: web}}, ingress: [{fromEntities: [all]}]}
    right: {ingress: met}
  policy-of-calico:
    objects: {GlobalNetworkPolicy x: {apiVersion: crd.projectcalico.org/v1, spec: {ingress: [{action: Allow}]}}}
    right: {ingress: inconclusive}
  policy-of-a-cloud:
    objects: {FQDNNetworkPolicy <ns>/x: {apiVersion: networking.gke.io/v1alpha1, spec: {egress: [{matches: [{pattern: '*.example'}]}]}}}
    right: {egress: inconclusive}
  dns-cache-on-the-node:
    objects:
      Pod kube-system/cache:
        metadata: {labels: {k8s-app: node-local-dns}}
        spec: {hostNetwork: true, nodeName: a, containers: []}
        status: {podIP: 10.1.0.99}
      CiliumNetworkPolicy <ns>/x: &dns-on-host
        apiVersion: cilium.io/v2
        spec: {endpointSelector: *database, egress: [{toEntities: [host], toPorts: [{ports: [{port: '53'}]}]}]}
    right: {egress: met}
  no-dns-cache-on-the-node:
    objects: {CiliumNetworkPolicy <ns>/x: *dns-on-host}
    right: {egress: violated}
  no-default-deny:
    objects: &permissive
      CiliumNetworkPolicy <ns>/database: {spec: {enableDefaultDeny: {ingress: false}, egress: []}}
    right: {ingress: violated}
  default-deny-forced:
    objects: &forced
      <<: *permissive
      ConfigMap kube-system/cilium-config: {data: {enable-non-default-deny-policies: 'false'}}
    right: {ingress: met, egress: violated}
  default-deny-forced-in-an-earlier-release:
    cilium: 1.18.2
    objects: *forced
    right: {ingress: inconclusive}
    names: enable-non-default-deny-policies
