what: A controller keeps a GlobalNetworkSet of the database pods under a label of its own, and the policy selects that label.
source: https://github.com/utilitywarehouse/semaphore-policy at 8c3332a (August 2026)
recording: real-calico
recorded policies: false
right: {NET-POL-016: met, ingress: met, egress: met}
objects:
  GlobalNetworkSet database-in-us-east-1: null
  GlobalNetworkSet database-in-us-east-2: null
  GlobalNetworkSet database-in-us-west-1: null
  GlobalNetworkSet members:
    apiVersion: projectcalico.org/v3
    metadata: {labels: {sync.example.net/name: sql}}
    spec: {nets: [192.168.40.135/32, 192.168.82.70/32, 192.168.169.135/32]}
  NetworkPolicy <ns>/database:
    apiVersion: projectcalico.org/v3
    spec:
      selector: app == "cockroachdb"
      ingress:
      - {action: Allow, protocol: TCP, source: &members {selector: sync.example.net/name == "sql", namespaceSelector: global()}, destination: {ports: [26257, 8080]}}
      egress:
      - {action: Allow, protocol: TCP, destination: {<<: *members, ports: [26257, 8080]}}
      - {action: Allow, protocol: UDP, destination: {selector: k8s-app == "kube-dns", namespaceSelector: all(), ports: [53]}}
twin:
  objects:
    GlobalNetworkSet members: {spec: {nets: [192.168.40.135/32, 192.168.82.70/32]}}
  right: {NET-POL-016: violated}
variants:
  not-selected:
    objects: {GlobalNetworkSet members: {metadata: {labels: {sync.example.net/name: other}}}}
    right: {NET-POL-016: violated}
  only-for-another-port:
    objects:
      NetworkPolicy <ns>/database:
        spec: {ingress: [{action: Allow, protocol: TCP, source: *members, destination: {ports: [8080]}}]}
    right: {NET-POL-016: violated}
  namespaced:
    objects:
      GlobalNetworkSet members: null
      NetworkSet <ns>/members:
        apiVersion: projectcalico.org/v3
        metadata: {labels: {role: member}}
        spec: {nets: [192.168.40.135/32, 192.168.82.70/32, 192.168.169.135/32]}
      NetworkPolicy <ns>/database:
        spec: {ingress: [{action: Allow, protocol: TCP, source: {selector: role == "member"}, destination: {ports: [26257]}}]}
    right: {NET-POL-016: met}
  labels-stored-by-calico:
    objects:
      GlobalNetworkSet members:
        metadata: {labels: null, annotations: {projectcalico.org/metadata: '{"labels":{"sync.example.net/name":"sql"}}'}}
    right: {NET-POL-016: met}
  stored-labels-malformed:
    objects: {GlobalNetworkSet members: {metadata: {annotations: {projectcalico.org/metadata: '{'}}}}
    right: {NET-POL-016: inconclusive}
  selects-by-two-labels:
    objects:
      Pod <ns>/cockroachdb-0: {metadata: {labels: {release: prod}}}
      NetworkPolicy <ns>/database: {spec: {selector: app == "cockroachdb" && release == "prod"}}
    right: {NET-POL-014: met, NET-POL-016: met}
  excludes-a-label-of-the-real-pods:
    objects:
      Pod <ns>/cockroachdb-0: {metadata: {labels: {release: prod}}}
      NetworkPolicy <ns>/database: {spec: {selector: app == "cockroachdb" && !has(release)}}
    right: {NET-POL-014: violated}
