# The fields are described in docs/internals/catalogue.md.
area: NET-MTU
name: MTU and encapsulation
depends_on: [NET-UNDR-006, NET-POD-001]

requirements:
  NET-MTU-001:
    title: The pod MTU plus the encapsulation header fits the declared path MTU and every measured one.
    severity: critical
    layer: mtu
    per_path: true
    causes: [database-outage]
    # Fragmentation and loss of large packets slow traffic down.
    explains: [slow-pod-traffic]

  NET-MTU-002:
    title: A packet of exactly the pod MTU crosses every pair of regions, and one byte more is refused with a reason.
    severity: critical
    layer: mtu
    per_path: true
    symptom_of: [pod-traffic-loss]
    causes: [database-outage]
    # Fragmentation and loss of large packets slow traffic down.
    explains: [slow-pod-traffic]

  NET-MTU-003:
    title: A bulk transfer between any two regions finishes in both directions, with no stall over the budget.
    severity: critical
    layer: mtu
    per_path: true
    symptom_of: [pod-traffic-loss]
    causes: [database-outage]
    # Fragmentation and loss of large packets slow traffic down.
    explains: [slow-pod-traffic]

  NET-MTU-004:
    title: Captured probes between clusters are encapsulated as planned, with node addresses in the outer header.
    severity: critical
    cni: [calico, cilium]
    needs: [node-probes, packet-capture]
    layer: encapsulation
    per_path: true
    symptom_of: [wrong-path, MESH-CP-014]
    causes: [pod-traffic-loss]

  NET-MTU-005:
    title: Where encapsulation is planned, no captured packet has a pod address in its outer header.
    severity: critical
    cni: [calico, cilium]
    needs: [node-probes, packet-capture]
    layer: encapsulation
    symptom_of: [wrong-path]
    causes: [pod-traffic-loss]
    # Gateways route unencapsulated packets, which changes the next hop and the hop count.
    explains: [NET-ROUTE-009, NET-POD-007]

  NET-MTU-006:
    title: All clusters use the planned encapsulation, in the same mode.
    severity: critical
    layer: encapsulation
    causes: [pod-traffic-loss]

  NET-MTU-007:
    title: IP-in-IP is not used where the cloud drops it.
    severity: critical
    layer: encapsulation
    causes: [pod-traffic-loss]

  NET-MTU-008:
    title: Newly started pods have the same MTU in all clusters.
    severity: normal
    level: should
    layer: mtu
    affects_service: false

  NET-MTU-009:
    title: Tunnel packets from the outside host reach no pod.
    severity: critical
    cni: [calico, cilium]
    needs: [node-probes, outside]
    layer: encapsulation
    affects_service: false

  NET-MTU-010:
    title: A large row written in each region is read intact in another.
    severity: critical
    needs: [database]
    layer: mtu
    symptom_of: [pod-traffic-loss]
    depends_on: [DB-FORM-001]

  NET-MTU-011:
    title: No device, pod, annotation or k3s setting of Flannel is left on any node.
    severity: normal
    cni: [cilium]
    layer: encapsulation
    causes: [pod-traffic-loss]
