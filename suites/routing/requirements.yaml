# The fields are described in docs/internals/catalogue.md.
area: NET-ROUTE
name: Route exchange
depends_on: [NET-UNDR-006]

requirements:
  NET-ROUTE-001:
    title: Every cluster has an identity of its own in the mesh, as planned.
    severity: blocker
    cni: [calico, cilium]
    layer: control
    causes: [session-loss]

  NET-ROUTE-002:
    title: Calico's node-to-node mesh is disabled in every cluster, and no session of it remains.
    severity: critical
    cni: [calico]
    needs: [bgp]
    layer: control

  NET-ROUTE-003:
    title: Every cluster has a labelled route reflector with a cluster id that no other cluster uses.
    severity: blocker
    cni: [calico]
    needs: [bgp]
    layer: control
    causes: [session-loss]

  NET-ROUTE-004:
    title: Every cluster has at least two route reflectors, or two servers of its mesh store.
    severity: normal
    cni: [calico, cilium]
    level: should
    layer: control
    affects_service: false

  NET-ROUTE-005:
    title: Every BGP client is in session with each reflector of its cluster, or every Cilium agent is healthy.
    severity: blocker
    cni: [calico, cilium]
    layer: session
    symptom_of: [session-loss]
    causes: [session-loss]

  NET-ROUTE-006:
    title: Every cluster's reflectors, or the agents of its nodes, are in session with every other cluster as planned.
    severity: blocker
    cni: [calico, cilium]
    layer: session
    symptom_of: [session-loss]
    causes: [session-loss]

  NET-ROUTE-007:
    title: Every peering with another cluster names present addresses there, of a reflector or of its mesh store.
    severity: critical
    cni: [calico, cilium]
    layer: control
    causes: [session-loss]

  NET-ROUTE-008:
    title: Every node has a route to every block that a node of another cluster owns in its pod CIDR.
    severity: blocker
    needs: [node-probes]
    layer: fib
    per_path: true
    symptom_of: [route-loss]
    causes: [route-loss]

  NET-ROUTE-009:
    title: The next hop of a remote pod route is the node that owns the block or hosts the address.
    severity: critical
    needs: [node-probes]
    layer: fib
    per_path: true
    symptom_of: [route-loss]
    causes: [route-loss]
    # A NodePort may be served by a pod on another node, which a wrong next hop makes unreachable.
    explains: [NET-UNDR-011, MESH-CP-012]

  NET-ROUTE-010:
    title: Routes to remote blocks leave through the tunnel device.
    severity: critical
    cni: [calico, cilium]
    needs: [node-probes]
    layer: encapsulation  # the route bypasses the tunnel
    per_path: true
    symptom_of: [route-loss]
    causes: [route-loss]
    # A route that bypasses the tunnel has no mesh node as its next hop, and BGP redistributes it.
    explains: [NET-ROUTE-009, NET-ROUTE-016, NET-ROUTE-018, NET-MTU-004, NET-MTU-005]

  NET-ROUTE-011:
    title: Nodes have routes to all remote service CIDRs if services are routed, and to none otherwise.
    severity: critical
    needs: [node-probes]
    layer: fib
    symptom_of: [route-loss]
    causes: [dns-failure, NET-POD-008]

  NET-ROUTE-012:
    title: No node installs its own cluster's service range from BGP.
    severity: normal
    cni: [calico]
    needs: [bgp, node-probes]
    layer: fib
    causes: [dns-failure, NET-POD-008]

  NET-ROUTE-013:
    title: Every remote pod or routed service CIDR is a disabled pool without SNAT, encapsulated as at its origin.
    severity: critical
    cni: [calico]
    needs: [bgp]
    layer: rib
    causes: [route-loss]

  NET-ROUTE-014:
    title: The CNI applies SNAT to no remote pool, and not towards pods of another cluster.
    severity: critical
    layer: policy  # the packet filter applies SNAT
    symptom_of: [wrong-path]
    causes: [database-outage]
    # After SNAT, the source matches no label selector.
    explains: [declared-flows-denied, undeclared-ingress-allowed]

  NET-ROUTE-015:
    title: The CNI's tunnel peers cover every other region and lie in the planned node subnets.
    severity: critical
    cni: [calico, cilium]
    layer: encapsulation
    symptom_of: [route-loss]
    causes: [pod-traffic-loss]

  NET-ROUTE-016:
    title: No prefix outside the plan travels between clusters.
    severity: blocker
    cni: [calico]
    needs: [bgp]
    layer: rib
    symptom_of: [route-loss]
    causes: [route-loss]

  NET-ROUTE-017:
    title: Other clusters learn a new pod route or address, and its removal, within the convergence budget.
    severity: critical
    cni: [calico, cilium]
    needs: [disruption, node-probes]
    layer: rib
    symptom_of: [route-loss]
    causes: [slow-convergence]
    depends_on: [NET-POD-001]

  NET-ROUTE-018:
    title: While all peerings are up, the best path to a remote cluster is the direct one.
    severity: normal
    cni: [calico]
    needs: [bgp]
    layer: rib
    symptom_of: [route-loss]
    causes: [wrong-path]

  NET-ROUTE-019:
    title: Every agent knows every node of the other clusters.
    severity: critical
    cni: [cilium]
    needs: [tunnel-map]
    layer: rib
    symptom_of: [route-loss]
    causes: [route-loss]

  NET-ROUTE-020:
    title: Identities of the other clusters are known, with the name of their cluster.
    severity: normal
    cni: [cilium]
    needs: [federation]
    layer: rib
    symptom_of: [route-loss]
    causes: [database-outage, cross-region-flows-denied, NET-POL-016]

  NET-ROUTE-021:
    title: Routes come back by themselves after the routing agent of a node restarts.
    severity: critical
    cni: [calico, cilium]
    needs: [disruption, node-probes]
    layer: session
    symptom_of: [route-loss]
    causes: [route-loss]
    depends_on: [NET-POD-001]
