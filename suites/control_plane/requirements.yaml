# The fields are described in docs/internals/catalogue.md.
area: MESH-CP
name: Mesh control plane
depends_on: [NET-UNDR-006, MESH-CP-002]

requirements:
  MESH-CP-001:
    title: The mesh's components report themselves healthy in every cluster.
    severity: critical
    cni: [calico, cilium]
    layer: control
    symptom_of: [session-loss]
    causes: [session-loss]

  MESH-CP-002:
    title: Every cluster is connected to every other, both ways.
    severity: blocker
    needs: [federation]
    layer: session
    symptom_of: [session-loss]
    causes: [session-loss]

  MESH-CP-003:
    title: Every cluster's store holds its own state, and that of other clusters only as cached copies.
    severity: critical
    needs: [federation]
    layer: rib
    symptom_of: [session-loss]
    causes: [route-loss]

  MESH-CP-004:
    title: A remote cluster may read a store and never write it.
    severity: critical
    needs: [federation]
    layer: control
    affects_service: false
    # Wrong authentication or authorization settings can also lock out remote clusters.
    explains: [MESH-CP-002]

  MESH-CP-005:
    title: The store rejects plaintext, anonymous clients and credentials of an unknown issuer.
    severity: critical
    needs: [federation]
    layer: control
    affects_service: false
    # Wrong authentication or authorization settings can also lock out remote clusters.
    explains: [NET-ROUTE-006, MESH-CP-002]

  MESH-CP-006:
    title: The store's server certificate is valid for the name that the mesh uses.
    severity: critical
    needs: [federation]
    layer: control
    causes: [session-loss]

  MESH-CP-007:
    title: All clusters trust one authority, or each other's.
    severity: critical
    cni: [cilium]
    needs: [federation]
    layer: control
    causes: [session-loss]

  MESH-CP-008:
    title: Every cluster has an endpoint configured for each other cluster, and for no unplanned one.
    severity: critical
    needs: [federation]
    layer: control
    causes: [session-loss]

  MESH-CP-009:
    title: Every configured remote cluster has a CA certificate, and a client key pair or a token.
    severity: critical
    needs: [federation]
    layer: control
    causes: [session-loss]

  MESH-CP-010:
    title: While one cluster's mesh control plane is down, running pods of all clusters still reach each other.
    severity: critical
    cni: [calico, cilium]
    needs: [control-plane, disruption]
    layer: service
    symptom_of: [pod-traffic-loss]

  MESH-CP-011:
    title: Once a failed control plane is back, changes in its cluster spread again within the convergence time.
    severity: critical
    cni: [calico, cilium]
    needs: [control-plane, disruption]
    layer: service
    symptom_of: [slow-convergence, pod-traffic-loss]

  MESH-CP-012:
    title: Every node can open the mesh endpoint of every other cluster at its configured address.
    severity: critical
    needs: [federation]
    layer: control
    symptom_of: [session-loss]
    causes: [session-loss]

  MESH-CP-013:
    title: The mesh's store and Kubernetes' own do not fight over one port of a node.
    severity: critical
    cni: [cilium]
    layer: control
    causes: [session-loss]

  MESH-CP-014:
    title: All clusters forward in the same way and run compatible versions.
    severity: normal
    cni: [calico, cilium]
    layer: encapsulation
    causes: [pod-traffic-loss]

  MESH-CP-015:
    title: All of the mesh's own health probes succeed, or all of its BGP sessions are established.
    severity: critical
    cni: [calico, cilium]
    layer: policy  # end-to-end probes, like NET-POD
    symptom_of: [pod-traffic-loss]

  MESH-CP-016:
    title: Every BGP session is with a declared peer.
    severity: critical
    cni: [calico]
    needs: [bgp]
    layer: session
    affects_service: false
    explains: [NET-ROUTE-016, MESH-CP-015]

  MESH-CP-017:
    title: No node has pods, devices or settings of another known network plug-in.
    severity: critical
    layer: control
    causes: [route-loss, NET-MTU-011]

  MESH-CP-018:
    title: Services that span clusters balance over the connected ones, and none is in a database namespace.
    severity: normal
    needs: [federation]
    layer: service
    symptom_of: [slow-convergence, pod-traffic-loss]

  MESH-CP-019:
    title: All servers of a cluster are members of its store, with a majority to spare.
    severity: critical
    cni: [cilium]
    layer: control
