# The fields are described in docs/internals/catalogue.md.
area: DB-SURV
name: Region-loss survival
depends_on: [NET-UNDR-006, DB-FORM-001]

requirements:
  DB-SURV-001:
    title: When any one region loses its database pods, the other regions resume reads and writes within the RTO.
    severity: blocker
    needs: [database, disruption]
    outages: [pods]
    layer: service
    symptom_of: [failover-failure]

  DB-SURV-002:
    title: While the region under test is isolated, the other regions resume reads and writes within the RTO.
    severity: blocker
    needs: [database, disruption]
    outages: [isolation, one-way]
    layer: service
    symptom_of: [failover-failure]

  DB-SURV-003:
    title: The isolated region acknowledges no write, and its database pods fail their readiness check.
    severity: blocker
    needs: [database, disruption]
    outages: [isolation]
    layer: service
    symptom_of: [failover-failure]

  DB-SURV-004:
    title: After each outage of a region, the database is fully replicated again within the rejoin budget.
    severity: critical
    needs: [database, disruption]
    layer: service
    symptom_of: [slow-convergence, failover-failure]

  DB-SURV-005:
    title: No write that was acknowledged to the test clients is lost in any outage (RPO 0).
    severity: blocker
    needs: [database, disruption]
    layer: service
    symptom_of: [failover-failure]

  DB-SURV-006:
    title: The loss of two regions stops writes; writes resume within the rejoin budget, with no data lost.
    severity: critical
    needs: [database, disruption]
    outages: [power, pods]
    two_regions: true
    layer: service
    symptom_of: [failover-failure]

  DB-SURV-007:
    title: After one pod per region is killed, service resumes within the RTO, or the rejoin budget if quorum was lost.
    severity: normal
    needs: [database, disruption]
    outages: [pod-each]
    layer: service
    symptom_of: [failover-failure]

  DB-SURV-008:
    title: While one Kubernetes control plane is down, SQL sessions in the other regions neither break nor stall.
    severity: critical
    needs: [database, disruption]
    outages: [control-plane]
    layer: service
    symptom_of: [failover-failure]

  DB-SURV-009:
    title: While one region's routing control plane restarts, SQL sessions neither break nor stall.
    severity: critical
    cni: [calico, cilium]
    needs: [database, disruption]
    outages: [routing]
    layer: service
    symptom_of: [failover-failure]

  DB-SURV-010:
    title: Database nodes of healthy regions do not restart while another region is out.
    severity: critical
    needs: [database, disruption]
    layer: service
    symptom_of: [failover-failure]

  DB-SURV-011:
    title: Failover from the primary region meets the RTO, and every must_survive database is configured for it.
    severity: critical
    needs: [database, disruption]
    outages: [pods, isolation, power, hang, one-way]
    layer: service
    symptom_of: [failover-failure]

  DB-SURV-012:
    title: Every database declared to survive a region has that goal, or has none and is placed so that it does.
    severity: normal
    needs: [database]
    layer: sql  # replica placement
    causes: [failover-failure]

  DB-SURV-013:
    title: The database pod that receives SIGTERM exits with code 0 within its grace period.
    severity: normal
    needs: [database, disruption]
    outages: [shutdown]
    layer: service
    symptom_of: [failover-failure]

  DB-SURV-014:
    title: Clients whose own region lost its database pods can use another region's by name.
    severity: normal
    needs: [database, disruption]
    outages: [pods]
    layer: service
    symptom_of: [failover-failure]
