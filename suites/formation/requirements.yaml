# The fields are described in docs/internals/catalogue.md.
area: DB-FORM
name: Database formation and quorum
depends_on: [NET-UNDR-006]

requirements:
  DB-FORM-001:
    title: Every region has exactly the planned number of live database nodes.
    severity: blocker
    needs: [database]
    layer: sql
    symptom_of: [database-outage, database-node-down]
    causes: [database-outage]
    explains: [database-degraded, database-listener-down]

  DB-FORM-002:
    title: Clients in every region reach the same database cluster.
    severity: blocker
    needs: [database]
    layer: sql
    causes: [database-outage]
    # Each of two database clusters lacks the nodes of the other.
    explains: [database-degraded, DB-FORM-001]
    depends_on: [DB-FORM-001]

  DB-FORM-003:
    title: Every live database node states the region it runs in, and the database knows exactly the planned regions.
    severity: critical
    needs: [database]
    layer: sql
    symptom_of: [database-degraded]
    causes: [failover-failure]
    depends_on: [DB-FORM-001]

  DB-FORM-004:
    title: Every region's StatefulSet has all its pods Ready.
    severity: critical
    needs: [database-workload]
    layer: sql
    symptom_of: [database-degraded]
    causes: [database-outage]
    explains: [sql-errors, DB-FORM-018, DB-FORM-019]
    depends_on: [DB-FORM-001]

  DB-FORM-005:
    title: A second attempt to initialise the database is rejected.
    severity: normal
    needs: [database]
    layer: sql
    depends_on: [DB-FORM-001]

  DB-FORM-006:
    title: Before initialisation, database pods run without being Ready and say so on their health address.
    severity: minor
    level: should
    needs: [database]
    layer: sql
    depends_on: [DB-FORM-001]

  DB-FORM-007:
    title: Every join list names planned nodes only, and at least two of each region, or its only one.
    severity: critical
    needs: [database-workload]
    layer: sql
    causes: [database-outage]
    explains: [database-node-down, DB-FORM-002]
    depends_on: [DB-FORM-001]

  DB-FORM-008:
    title: Every live database node advertises its full name.
    severity: critical
    needs: [database]
    layer: sql
    causes: [database-outage]
    explains: [database-node-down]
    depends_on: [DB-FORM-001]

  DB-FORM-009:
    title: All live database nodes run the same version, from the same pinned image.
    severity: critical
    needs: [database]
    layer: sql
    causes: [database-outage]
    # A pod with a nonexistent image does not start.
    explains: [database-node-down]
    depends_on: [DB-FORM-001]

  DB-FORM-010:
    title: Every live database node has a healthy connection to every other, or to the primary if there is one.
    severity: blocker
    needs: [database]
    layer: sql
    symptom_of: [database-degraded]
    causes: [database-outage]
    explains: [sql-errors, DB-FORM-013, DB-FORM-014]
    depends_on: [DB-FORM-001]

  DB-FORM-011:
    title: A row committed in one region is read at once in the others.
    severity: blocker
    needs: [database]
    layer: sql
    symptom_of: [sql-errors, DB-FORM-012]
    causes: [database-outage]
    depends_on: [DB-FORM-001]

  DB-FORM-012:
    title: Clients in every region can read and write.
    severity: blocker
    needs: [database]
    layer: sql
    symptom_of: [sql-errors]
    causes: [database-outage]
    depends_on: [DB-FORM-001]

  DB-FORM-013:
    title: In steady state no range lacks replicas or is unavailable.
    severity: critical
    needs: [database]
    layer: sql
    symptom_of: [database-degraded]
    causes: [database-outage]
    explains: [sql-errors]
    depends_on: [DB-FORM-001]

  DB-FORM-014:
    title: All data has replicas in three regions (all, if fewer), and can lose any one unless its goal is zone.
    severity: critical
    needs: [database]
    layer: sql
    symptom_of: [database-degraded, DB-FORM-003]
    causes: [failover-failure]
    depends_on: [DB-FORM-001]

  DB-FORM-015:
    title: No two database pods share a node.
    severity: normal
    level: should
    needs: [database-workload]
    layer: hygiene  # matters only when a node fails

  DB-FORM-016:
    title: A default storage class exists, all database volumes are bound, and stores have the planned size, if any.
    severity: critical
    needs: [database-workload]
    layer: sql
    causes: [database-outage]
    # The pods cannot start.
    explains: [database-node-down, pod-records-missing]

  DB-FORM-017:
    title: The nodes have room for what the database pods request.
    severity: critical
    needs: [database-workload]
    layer: sql
    causes: [database-outage]
    # The pods cannot start.
    explains: [database-node-down, pod-records-missing]

  DB-FORM-018:
    title: SQL is reachable in every region, at the public Service or at the declared address.
    severity: critical
    needs: [database]
    layer: sql
    symptom_of: [database-degraded]
    causes: [database-outage]
    explains: [sql-errors]
    depends_on: [DB-FORM-001]

  DB-FORM-019:
    title: Every database pod answers its health address over HTTPS.
    severity: normal
    needs: [database]
    layer: sql
    symptom_of: [database-degraded]
    causes: [database-outage]
    depends_on: [DB-FORM-001]

  DB-FORM-020:
    title: In every region, a disruption budget allows at most one database pod to be evicted at a time.
    severity: normal
    needs: [database-workload]
    layer: hygiene

  DB-FORM-021:
    title: Every cluster has its planned database namespace, and none that is planned only for other regions.
    severity: critical
    needs: [database-workload]
    layer: sql
    causes: [database-outage]
    # The pods cannot start.
    explains: [database-node-down, pod-records-missing]

  DB-FORM-022:
    title: Clock offsets stay below 80 % of the database's maximum, or below the clock offset budget if it has none.
    severity: critical
    needs: [database]
    layer: sql
    causes: [database-outage]
    # A node with too large a clock offset shuts down.
    explains: [database-node-down]
    depends_on: [DB-FORM-001]

  DB-FORM-023:
    title: Role bindings of the database name the namespace it really runs in.
    severity: minor
    level: should
    needs: [database-workload]
    layer: hygiene
