what: One Calico NetworkPolicy in the database's namespace, with network sets for the remote pods.
source: Calico's manual (NetworkPolicy, FelixConfiguration)
recording: real-calico
recorded policies: false
right: {ingress: met, egress: met, internal: met, NET-POL-003: met, NET-POL-004: met, NET-POL-014: met}
objects:
  NetworkPolicy <ns>/database:
    apiVersion: projectcalico.org/v3
    spec:
      selector: &database app == "cockroachdb"
      ingress:
      - {action: Allow, protocol: TCP, source: {selector: 'app in {"cockroachdb", "cockroachdb-client"}'}, destination: {ports: [26257, 8080]}}
      - {action: Allow, protocol: TCP, source: {selector: *database, namespaceSelector: global()}, destination: {ports: [26257, 8080]}}
      egress:
      - {action: Allow, protocol: TCP, destination: {selector: *database, ports: [26257, 8080]}}
      - {action: Allow, protocol: TCP, destination: {selector: *database, namespaceSelector: global(), ports: [26257, 8080]}}
      - {action: Allow, protocol: UDP, destination: {selector: k8s-app == "kube-dns", namespaceSelector: all(), ports: [53]}}
variants:
  clients-by-service-account:
    roles: {client: {namespaces: [shop], service_account: web}}
    objects:
      NetworkPolicy <ns>/database:
        spec:
          ingress:
          - action: Allow
            protocol: TCP
            source: {selector: app == "cockroachdb-client", namespaceSelector: projectcalico.org/name == "shop", serviceAccounts: {names: [web]}}
            destination: {ports: [26257]}
    right: {ingress: met, NET-POL-004: met}
  tie-that-decides-only-declared-flows:
    objects: {GlobalNetworkPolicy z: {apiVersion: projectcalico.org/v3, spec: {selector: *database, ingress: [{action: Deny}]}}}
    right: {ingress: met}
  tie-that-decides-nothing:
    objects:
      GlobalNetworkPolicy a: {apiVersion: projectcalico.org/v3, spec: {selector: *database, ingress: [{action: Deny, protocol: UDP}]}}
      GlobalNetworkPolicy b: {apiVersion: projectcalico.org/v3, spec: {selector: *database, ingress: [{action: Allow}]}}
    right: {ingress: violated}
  tie-with-pass:
    objects:
      GlobalNetworkPolicy a: {apiVersion: projectcalico.org/v3, spec: {selector: *database, ingress: [{action: Deny}]}}
      NetworkPolicy <ns>/b: {apiVersion: projectcalico.org/v3, spec: {ingress: [{action: Pass}]}}
    right: {ingress: inconclusive}
    names: same `order`
  invalid-rule:
    objects: {NetworkPolicy <ns>/database: {spec: {types: [Ingress, Egress], ingress: [{action: Allow, destination: {ports: [26257]}}]}}}
    right: {egress: inconclusive, NET-POL-014: inconclusive}
  spoofing-on-one-node:
    objects: {FelixConfiguration node.a: {apiVersion: projectcalico.org/v3, spec: {workloadSourceSpoofing: Any}}}
    right: {ingress: inconclusive, egress: met}
  spoofing-by-environment-variable:
    objects:
      Pod calico-system/calico-node-x:
        metadata: {labels: {k8s-app: calico-node}}
        spec: {hostNetwork: true, containers: [{env: [{name: FELIX_WORKLOADSOURCESPOOFING, value: Any}]}]}
    right: {ingress: inconclusive}
  source-prefixes-that-felix-ignores:
    objects: {Pod default/demo-1-1: {metadata: {annotations: {cni.projectcalico.org/allowedSourcePrefixes: '["0.0.0.0/0"]'}}}}
    right: {ingress: met}
  tunnels-from-pods:
    objects: {FelixConfiguration default: {apiVersion: projectcalico.org/v3, spec: {allowIPIPPacketsFromWorkloads: true}}}
    right: {ingress: inconclusive}
  second-interface-requested:
    objects: {Pod <ns>/cockroachdb-0: {metadata: {annotations: {k8s.v1.cni.cncf.io/networks: storage}}}}
    right: {ingress: inconclusive, egress: inconclusive}
  multus-with-one-interface:
    objects: {Pod <ns>/cockroachdb-0: {metadata: {annotations: {k8s.v1.cni.cncf.io/network-status: '[{"name": "calico", "default": true}]'}}}}
    right: {ingress: met}
  policy-of-cilium:
    objects: {CiliumNetworkPolicy <ns>/x: {apiVersion: cilium.io/v2, spec: {endpointSelector: {}, ingress: [{fromEntities: [all]}]}}}
    right: {ingress: inconclusive}
