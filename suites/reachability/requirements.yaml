# The fields are described in docs/internals/catalogue.md.
area: NET-POD
name: Pod-to-pod reachability
depends_on: [NET-UNDR-006, NET-POD-001]

requirements:
  NET-POD-001:
    title: Probe pods of different clusters answer each other's ICMP echo requests, in both directions.
    severity: blocker
    layer: policy
    per_path: true
    symptom_of: [pod-traffic-loss]
    causes: [pod-traffic-loss]
    explains: [cross-region-flows-denied, NET-POL-001, NET-POL-015, NET-POL-017]

  NET-POD-002:
    title: Probe pods of different clusters reach each other over TCP, in both directions.
    severity: blocker
    layer: policy
    per_path: true
    symptom_of: [pod-traffic-loss]
    causes: [pod-traffic-loss]
    explains: [cross-region-flows-denied, NET-POL-001, NET-POL-015, NET-POL-017]

  NET-POD-003:
    title: Probe pods of different clusters reach each other over UDP, in both directions.
    severity: blocker
    layer: policy
    per_path: true
    symptom_of: [pod-traffic-loss]
    causes: [pod-traffic-loss]
    explains: [cross-region-flows-denied, NET-POL-001, NET-POL-015, NET-POL-017]

  NET-POD-004:
    title: A pod in another cluster sees the sender's own pod address.
    severity: critical
    layer: policy
    per_path: true
    symptom_of: [wrong-path]
    causes: [database-outage]
    # After SNAT, the source matches no label selector.
    explains: [declared-flows-denied, undeclared-ingress-allowed]

  NET-POD-005:
    title: Probe pods on any two nodes of different clusters reach each other by at least one protocol.
    severity: blocker
    layer: policy
    per_path: true
    symptom_of: [pod-traffic-loss]
    causes: [pod-traffic-loss]

  NET-POD-006:
    title: Probe pods on different nodes of one cluster reach each other.
    severity: blocker
    layer: policy
    per_path: true
    symptom_of: [pod-traffic-loss]
    causes: [pod-traffic-loss]
    explains: [NET-POL-008, NET-POL-009, NET-POL-012, NET-POL-015]

  NET-POD-007:
    title: Pod traffic between clusters takes no more hops than the tunnel or, if routed natively, the underlay.
    severity: normal
    layer: fib  # an extra hop comes from a route
    per_path: true
    symptom_of: [wrong-path]
    causes: [wrong-path]

  NET-POD-008:
    title: Remote kube-dns ClusterIPs answer if services are routed; otherwise the local one is answered locally.
    severity: critical
    layer: service
    symptom_of: [pod-traffic-loss]
    # The DNS of a remote cluster is one of its Services.
    explains: [remote-dns-unreachable]

  NET-POD-009:
    title: Pods reach the egress target with SNAT, under their node's address or one outside the regions.
    severity: critical
    needs: [egress-target]
    layer: policy
    symptom_of: [underlay-outage]
    # Without SNAT, pod addresses appear on the underlay and upstream resolvers cannot reply.
    explains: [NET-MTU-005, NET-DNS-012]

  NET-POD-010:
    title: A new pod is reachable from every other cluster within the pod_ready budget.
    severity: critical
    layer: fib  # existing pods are reachable, so the new one was not programmed
    symptom_of: [slow-convergence, pod-traffic-loss]
    causes: [slow-convergence]

  NET-POD-011:
    title: A deleted pod's address stops answering and, if reassigned during the check, leads to the new pod.
    severity: critical
    layer: fib
    symptom_of: [slow-convergence, pod-traffic-loss]
    causes: [slow-convergence]

  NET-POD-012:
    title: Median pod latency between regions exceeds node latency by at most the rtt_overhead budget.
    severity: normal
    needs: [node-probes]
    layer: encapsulation  # measured relative to the underlay
    per_path: true
    symptom_of: [slow-pod-traffic]
    causes: [NET-MTU-003, NET-MTU-010]

  NET-POD-013:
    title: Pods of two regions get at least the planned share of the throughput between their nodes.
    severity: minor
    level: should
    needs: [node-probes]
    layer: encapsulation  # measured relative to the underlay
    per_path: true
    symptom_of: [slow-pod-traffic]
    causes: [NET-MTU-003, NET-MTU-010]

  NET-POD-014:
    title: No expired or finished test pod of an earlier run is left behind.
    severity: minor
    layer: hygiene
