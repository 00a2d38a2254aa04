# The fields are described in docs/internals/catalogue.md.
area: NET-POL
name: Policy and ports
depends_on: [NET-UNDR-006, NET-POD-001]

requirements:
  NET-POL-001:
    title: Pods without a role reach each other between clusters on the probed TCP and UDP ports.
    severity: critical
    needs: [policy]
    layer: policy
    symptom_of: [pod-traffic-loss]
    # If unrelated pods cannot connect either, the database's policy is not the cause.
    explains: [declared-flows-denied, NET-POL-017]

  NET-POL-002:
    title: Database pods carry their region's label from the pod template on.
    severity: critical
    needs: [database-pods]
    layer: policy
    causes: [database-outage]
    explains: [declared-flows-denied, undeclared-flows-allowed, NET-POL-004, NET-POL-016]

  NET-POL-003:
    title: No evaluated policy or rule is void because its selectors contradict themselves.
    severity: critical
    needs: [policy]
    layer: policy
    causes: [database-outage]
    explains: [declared-flows-denied, undeclared-flows-allowed, NET-POL-004, NET-POL-014]

  NET-POL-004:
    title: No evaluated policy or rule with satisfiable selectors lacks a matching endpoint, set or declared role.
    severity: normal
    needs: [policy]
    layer: policy
    causes: [database-outage]
    explains: [declared-flows-denied, undeclared-flows-allowed]

  NET-POL-005:
    title: Database pods reach each other between regions on the declared SQL and RPC ports.
    severity: blocker
    needs: [policy]
    layer: policy
    symptom_of: [cross-region-flows-denied]
    causes: [database-outage]

  NET-POL-006:
    title: Database pods reach each other between regions on the declared HTTP port.
    severity: critical
    needs: [policy]
    layer: policy
    symptom_of: [cross-region-flows-denied]
    # The HTTP port carries no SQL.
    causes: [DB-FORM-019, NET-POL-010]

  NET-POL-007:
    title: Between database pods, ingress and egress policy each allow only the declared ports.
    severity: critical
    needs: [policy]
    layer: policy
    affects_service: false
    symptom_of: [undeclared-flows-allowed]

  NET-POL-008:
    title: Database pods of one region reach each other on the declared ports.
    severity: blocker
    needs: [policy]
    layer: policy
    symptom_of: [declared-flows-denied]
    causes: [database-outage]

  NET-POL-009:
    title: Database pods can still ask their cluster's DNS, over UDP and TCP.
    severity: blocker
    needs: [policy]
    layer: policy
    symptom_of: [declared-flows-denied]
    causes: [dns-failure, NET-POD-008]

  NET-POL-010:
    title: Readiness probes pass under the policy.
    severity: critical
    needs: [policy, database]
    layer: service
    symptom_of: [database-outage]

  NET-POL-011:
    title: Ingress to database pods is limited to the declared roles and ports, and to the pod's own node.
    severity: critical
    needs: [policy]
    layer: policy
    affects_service: false
    symptom_of: [undeclared-ingress-allowed]

  NET-POL-012:
    title: Every declared client role reaches the database on its declared ports.
    severity: critical
    needs: [policy]
    layer: policy
    symptom_of: [cross-region-flows-denied]
    causes: [sql-errors, DB-FORM-018, DB-SURV-014]

  NET-POL-013:
    title: Egress from database pods is limited to the declared roles and ports, and to cluster DNS.
    severity: critical
    needs: [policy]
    layer: policy
    affects_service: false
    symptom_of: [undeclared-flows-allowed]

  NET-POL-014:
    title: Every cluster has ingress and egress policy that selects its region's database labels.
    severity: critical
    needs: [policy]
    layer: policy
    affects_service: false
    explains: [undeclared-flows-allowed, NET-POL-004]

  NET-POL-015:
    title: Policy applies to new connections to a pod that is labelled later or recreated.
    severity: normal
    needs: [policy]
    layer: policy
    affects_service: false
    symptom_of: [pod-traffic-loss, undeclared-ingress-allowed]

  NET-POL-016:
    title: Each cluster's policy engine knows the database pods of the other clusters.
    severity: critical
    cni: [calico, cilium]
    needs: [policy]
    layer: policy
    symptom_of: [route-loss]
    causes: [database-outage]
    explains: [cross-region-flows-denied, undeclared-ingress-allowed, NET-POL-004, NET-POL-013]

  NET-POL-017:
    title: Connections that a temporary NetworkPolicy denies to test pods succeed once it is deleted.
    severity: normal
    needs: [policy, disruption]
    layer: policy
    symptom_of: [pod-traffic-loss]

  NET-POL-018:
    title: The published sample policy is recognised as one that isolates everything.
    severity: minor
    cni: [calico]
    layer: hygiene  # a self-test of the analysis

  NET-POL-019:
    title: Peer selectors in the database's Cilium policies state their cluster scope explicitly.
    severity: normal
    needs: [policy]
    cni: [cilium]
    layer: policy
    causes: [database-outage]
    explains: [cross-region-flows-denied, undeclared-ingress-allowed, NET-POL-004, NET-POL-009]

  NET-POL-020:
    title: Peer selectors in the database's Cilium policies state their namespace scope explicitly.
    severity: normal
    needs: [policy]
    cni: [cilium]
    layer: policy
    causes: [database-outage]
    explains: [cross-region-flows-denied, undeclared-ingress-allowed, NET-POL-004]

  NET-POL-021:
    title: Under the policy all database nodes are live and connected, and regions read each other's writes.
    severity: critical
    needs: [policy, database]
    layer: service
    symptom_of: [database-outage]

  NET-POL-022:
    title: The API accepts each policy of a supported kind in a dry run, without dropping any field.
    severity: critical
    needs: [policy]
    layer: policy
    causes: [database-outage]
    explains: [declared-flows-denied, undeclared-flows-allowed, NET-POL-003, NET-POL-004, NET-POL-014]
