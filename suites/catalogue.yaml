# Definitions shared by the files AREA/requirements.yaml. See docs/internals/catalogue.md.

# In the order of the report.
areas: [addressing, underlay, routing, reachability, mtu, dns, formation, survival, policy, tls, control_plane]

# Requirements refer to these by name. A failure mode also has the symptoms of those that it implies.
failure_modes:
  underlay-outage:
    description: Nodes cannot reach each other.
    implies: [session-loss]
  session-loss:
    description: BGP sessions or connections to a remote kvstore are down.
    implies: [route-loss]
  route-loss:
    description: Routes to remote pods are missing or wrong.
    implies: [pod-traffic-loss, wrong-path]
  slow-convergence:
    description: Changes to pods reach the other clusters late.
  wrong-path:
    description: Pod traffic takes extra hops, bypasses the tunnel or is subject to SNAT.
    implies: [slow-pod-traffic]
  slow-pod-traffic:
    description: Pod traffic has high latency or low throughput.
  pod-traffic-loss:
    description: Packets between pods are lost.
    implies: [declared-flows-denied, dns-failure]
  declared-flows-denied:
    description: Declared connections to or from database pods fail.
    implies: [cross-region-flows-denied]
  cross-region-flows-denied:
    description: Declared connections to database pods of another region fail.
  undeclared-flows-allowed:
    description: Connections that policy should deny succeed.
    implies: [undeclared-ingress-allowed]
  undeclared-ingress-allowed:
    description: Unauthorized pods can connect to database pods.
  dns-failure:
    description: DNS queries fail or return wrong records.
    implies: [pod-records-missing, database-outage]
  pod-records-missing:
    description: Database pods have no DNS records.
  remote-dns-unreachable:
    description: The DNS servers of another cluster do not answer.
  database-outage:
    description: The database is wholly or partly unavailable.
    implies: [database-degraded, failover-failure]
  database-node-down:
    description: A database node does not start or does not join the cluster.
    implies: [database-degraded, database-listener-down]
  database-listener-down:
    description: A database pod accepts no connections.
  database-degraded:
    description: The database lacks a node, with its replicas and its client endpoints.
    implies: [sql-errors]
  sql-errors:
    description: Reads or writes fail in a region.
  failover-failure:
    description: The database does not recover from an outage within its budgets.
