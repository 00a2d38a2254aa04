# The fields are described in docs/internals/catalogue.md.
area: NET-UNDR
name: Underlay
depends_on: [NET-UNDR-006]

requirements:
  NET-UNDR-001:
    title: Each region has exactly one network, and the regions are distinct.
    severity: blocker
    needs: [cloud-network]
    layer: underlay
    causes: [underlay-outage]

  NET-UNDR-002:
    title: Node subnets have a way to the internet through their region's own gateway.
    severity: critical
    needs: [cloud-network]
    layer: underlay
    causes: [NET-POD-009, NET-DNS-012]

  NET-UNDR-003:
    title: Every pair of networks is peered, and both ends report the peering as active.
    severity: blocker
    needs: [cloud-network]
    layer: underlay
    causes: [underlay-outage]

  NET-UNDR-004:
    title: Every node subnet's route table sends remote node subnets into the right peering, and has no stale route.
    severity: blocker
    needs: [cloud-network]
    layer: underlay
    causes: [underlay-outage]

  NET-UNDR-005:
    title: Every peering between the regions allows direct and forwarded traffic.
    severity: critical
    cloud: azure
    needs: [cloud-network]
    layer: underlay
    causes: [underlay-outage]

  NET-UNDR-006:
    title: Every node answers pings from every node of the other regions at its private address.
    severity: blocker
    needs: [node-probes]
    layer: underlay
    symptom_of: [underlay-outage]
    causes: [underlay-outage]

  NET-UNDR-007:
    title: No hop that answers a traceroute between two regions has a public address.
    severity: critical
    needs: [node-probes]
    layer: underlay
    symptom_of: [underlay-outage]
    causes: [pod-traffic-loss, wrong-path]

  NET-UNDR-008:
    title: Removing the peering of the first two regions cuts that pair on the underlay and no other pair.
    severity: normal
    needs: [cloud-network, disruption]
    layer: underlay
    affects_service: false
    symptom_of: [underlay-outage]

  NET-UNDR-009:
    title: The BGP port is not filtered between route reflectors of different regions.
    severity: blocker
    cni: [calico]
    needs: [bgp, node-probes]
    layer: underlay
    symptom_of: [underlay-outage]
    causes: [session-loss]

  NET-UNDR-010:
    title: The underlay admits pod traffic, encapsulated as planned, between any two nodes.
    severity: blocker
    needs: [node-probes]
    layer: underlay
    symptom_of: [underlay-outage]
    causes: [session-loss]

  NET-UNDR-011:
    title: The mesh's control-plane port is not filtered between any node and the other regions.
    severity: critical
    cni: [calico, cilium]
    needs: [node-probes]
    layer: underlay
    symptom_of: [underlay-outage]
    causes: [session-loss]

  NET-UNDR-012:
    title: The operator can open SSH and the Kubernetes API of every region.
    severity: normal
    layer: underlay
    affects_service: false

  NET-UNDR-013:
    title: From outside the regions' networks, custom security group rules allow the planned ports and nothing else.
    severity: normal
    cloud: azure
    needs: [cloud-network]
    layer: underlay
    affects_service: false

  NET-UNDR-014:
    title: Tunnel, BGP, etcd and database ports stay closed to the internet.
    severity: critical
    level: should
    layer: underlay
    affects_service: false
    # A security group that is open to the internet exposes the tunnel and DNS ports.
    explains: [NET-MTU-009, NET-DNS-017]

  NET-UNDR-015:
    title: SSH and API access is limited to known source addresses.
    severity: normal
    level: should
    needs: [cloud-network]
    layer: underlay
    affects_service: false

  NET-UNDR-016:
    title: Nodes may forward foreign addresses, or else every pod packet leaves encapsulated.
    severity: critical
    cloud: aws
    needs: [cloud-network]
    layer: underlay
    causes: [pod-traffic-loss, wrong-path, NET-ROUTE-010, NET-ROUTE-013, NET-MTU-006]

  NET-UNDR-017:
    title: The kernel settings that forwarding needs are on, and are configured to persist across reboots.
    severity: critical
    needs: [node-probes]
    layer: underlay
    causes: [pod-traffic-loss, wrong-path]

  NET-UNDR-018:
    title: The ports that nodes of one cluster need of each other are not filtered.
    severity: critical
    needs: [node-probes]
    layer: underlay
    symptom_of: [underlay-outage]
    causes: [underlay-outage]

  NET-UNDR-019:
    title: Every schedulable node has room for a database pod next to its other pods.
    severity: critical
    layer: underlay
    causes: [database-outage, DB-FORM-017]

  NET-UNDR-020:
    title: The clocks of any two nodes differ by less than the clock offset budget.
    severity: normal
    level: should
    layer: underlay
    causes: [database-outage, DB-FORM-022, SEC-TLS-012]
