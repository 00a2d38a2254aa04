# The requirement catalogue: what a mesh of clusters promises, one plain sentence each.
#
# A requirement applies to every design, is a MUST and needs no special capability unless it says otherwise:
#   level: should                  a recommendation
#   cni: [calico, cilium]          the CNIs that it applies to
#   cloud: azure                   the cloud that it applies to
#   needs: [node-probes]           what the environment must allow before it can be verified (analysis.core.fleet.Capability)
# Severity says what a violation costs: blocker (the mesh does not work), critical (it works in part or by luck),
# normal, minor.

NET-ADDR:
  name: Addressing plan
  requirements:
    NET-ADDR-001:
      title: The networks of the regions do not overlap.
      severity: blocker
      needs: [cloud-network]
    NET-ADDR-002:
      title: Each region's network contains the planned node subnet, and all its subnets lie inside its CIDR.
      severity: critical
      needs: [cloud-network]
    NET-ADDR-003:
      title: The pod ranges of the clusters do not overlap.
      severity: blocker
    NET-ADDR-004:
      title: Routed service CIDRs do not overlap; if they are not routed, DNS forwards to no remote ClusterIP.
      severity: critical
    NET-ADDR-005:
      title: No node, pod or service CIDR overlaps another, except service CIDRs that are not routed.
      severity: blocker
    NET-ADDR-006:
      title: Every pod address outside the host network lies in its own cluster's pod CIDR.
      severity: critical
    NET-ADDR-007:
      title: Every ClusterIP comes from its cluster's service range, and kube-dns sits at the planned address.
      severity: critical
    NET-ADDR-008:
      title: Every node's InternalIP lies in the node subnet of its region.
      severity: critical
    NET-ADDR-009:
      title: Every allocated block of pod addresses lies in its own cluster's pod CIDR.
      severity: blocker
    NET-ADDR-010:
      title: No block of pod addresses has more than one owner in the whole mesh.
      severity: blocker
    NET-ADDR-011:
      title: Every block of pod addresses has the planned size.
      severity: normal
    NET-ADDR-012:
      title: A node name occurs once in the whole mesh.
      severity: normal
    NET-ADDR-013:
      title: Every region has the planned number of nodes and all of them are Ready.
      severity: critical

NET-UNDR:
  name: Underlay
  requirements:
    NET-UNDR-001:
      title: Each region has exactly one network, and the regions are distinct.
      severity: blocker
      needs: [cloud-network]
    NET-UNDR-002:
      title: Node subnets have a way to the internet through their region's own gateway.
      severity: critical
      needs: [cloud-network]
    NET-UNDR-003:
      title: Every pair of networks is peered, and both ends report the peering as active.
      severity: blocker
      needs: [cloud-network]
    NET-UNDR-004:
      title: Every node subnet's route table sends remote node subnets into the right peering, and has no stale route.
      severity: blocker
      needs: [cloud-network]
    NET-UNDR-005:
      title: Every peering between the regions allows direct and forwarded traffic.
      severity: critical
      cloud: azure
      needs: [cloud-network]
    NET-UNDR-006:
      title: Every node answers pings from every node of the other regions at its private address.
      severity: blocker
      needs: [node-probes]
    NET-UNDR-007:
      title: No hop that answers a traceroute between two regions has a public address.
      severity: critical
      needs: [node-probes]
    NET-UNDR-008:
      title: Removing the peering of the first two regions cuts that pair on the underlay and no other pair.
      severity: normal
      needs: [cloud-network, disruption]
    NET-UNDR-009:
      title: The BGP port is not filtered between route reflectors of different regions.
      severity: blocker
      cni: [calico]
      needs: [bgp, node-probes]
    NET-UNDR-010:
      title: The underlay admits pod traffic, encapsulated as planned, between any two nodes.
      severity: blocker
      needs: [node-probes]
    NET-UNDR-011:
      title: The mesh's control-plane port is not filtered between any node and the other regions.
      severity: critical
      cni: [calico, cilium]
      needs: [node-probes]
    NET-UNDR-012:
      title: The operator can open SSH and the Kubernetes API of every region.
      severity: normal
    NET-UNDR-013:
      title: From outside the regions' networks, custom security group rules allow the planned ports and nothing else.
      severity: normal
      cloud: azure
      needs: [cloud-network]
    NET-UNDR-014:
      title: Tunnel, BGP, etcd and database ports stay closed to the internet.
      severity: critical
      level: should
    NET-UNDR-015:
      title: SSH and API access is limited to known source addresses.
      severity: normal
      level: should
      needs: [cloud-network]
    NET-UNDR-016:
      title: Nodes may forward foreign addresses, or else every pod packet leaves encapsulated.
      severity: critical
      cloud: aws
      needs: [cloud-network]
    NET-UNDR-017:
      title: The kernel settings that forwarding needs are on, and are configured to persist across reboots.
      severity: critical
      needs: [node-probes]
    NET-UNDR-018:
      title: The ports that nodes of one cluster need of each other are not filtered.
      severity: critical
      needs: [node-probes]
    NET-UNDR-019:
      title: Every schedulable node has room for a database pod next to its other pods.
      severity: critical
    NET-UNDR-020:
      title: The clocks of any two nodes differ by less than the clock offset budget.
      severity: normal
      level: should

NET-ROUTE:
  name: Route exchange
  requirements:
    NET-ROUTE-001:
      title: Every cluster has an identity of its own in the mesh, as planned.
      severity: blocker
      cni: [calico, cilium]
    NET-ROUTE-002:
      title: Calico's node-to-node mesh is disabled in every cluster, and no session of it remains.
      severity: critical
      cni: [calico]
      needs: [bgp]
    NET-ROUTE-003:
      title: Every cluster has a labelled route reflector with a cluster id that no other cluster uses.
      severity: blocker
      cni: [calico]
      needs: [bgp]
    NET-ROUTE-004:
      title: Every cluster has at least two route reflectors, or two servers of its mesh store.
      severity: normal
      cni: [calico, cilium]
      level: should
    NET-ROUTE-005:
      title: Every BGP client is in session with each reflector of its cluster, or every Cilium agent is healthy.
      severity: blocker
      cni: [calico, cilium]
    NET-ROUTE-006:
      title: Every cluster's reflectors, or the agents of its nodes, are in session with every other cluster as planned.
      severity: blocker
      cni: [calico, cilium]
    NET-ROUTE-007:
      title: Every peering with another cluster names present addresses there, of a reflector or of its mesh store.
      severity: critical
      cni: [calico, cilium]
    NET-ROUTE-008:
      title: Every node has a route to every block that a node of another cluster owns in its pod CIDR.
      severity: blocker
      needs: [node-probes]
    NET-ROUTE-009:
      title: The next hop of a remote pod route is the node that owns the block or hosts the address.
      severity: critical
      needs: [node-probes]
    NET-ROUTE-010:
      title: Routes to remote blocks leave through the tunnel device.
      severity: critical
      cni: [calico, cilium]
      needs: [node-probes]
    NET-ROUTE-011:
      title: Nodes have routes to all remote service CIDRs if services are routed, and to none otherwise.
      severity: critical
      needs: [node-probes]
    NET-ROUTE-012:
      title: No node installs its own cluster's service range from BGP.
      severity: normal
      cni: [calico]
      needs: [bgp, node-probes]
    NET-ROUTE-013:
      title: Every remote pod or routed service CIDR is a disabled pool without SNAT, encapsulated as at its origin.
      severity: critical
      cni: [calico]
      needs: [bgp]
    NET-ROUTE-014:
      title: The CNI applies SNAT to no remote pool, and not towards pods of another cluster.
      severity: critical
    NET-ROUTE-015:
      title: The CNI's tunnel peers cover every other region and lie in the planned node subnets.
      severity: critical
      cni: [calico, cilium]
    NET-ROUTE-016:
      title: No prefix outside the plan travels between clusters.
      severity: blocker
      cni: [calico]
      needs: [bgp]
    NET-ROUTE-017:
      title: Other clusters learn a new pod route or address, and its removal, within the convergence budget.
      severity: critical
      cni: [calico, cilium]
      needs: [disruption, node-probes]
    NET-ROUTE-018:
      title: While all peerings are up, the best path to a remote cluster is the direct one.
      severity: normal
      cni: [calico]
      needs: [bgp]
    NET-ROUTE-019:
      title: Every agent knows every node of the other clusters.
      severity: critical
      cni: [cilium]
      needs: [tunnel-map]
    NET-ROUTE-020:
      title: Identities of the other clusters are known, with the name of their cluster.
      severity: normal
      cni: [cilium]
      needs: [federation]
    NET-ROUTE-021:
      title: Routes come back by themselves after the routing agent of a node restarts.
      severity: critical
      cni: [calico, cilium]
      needs: [disruption, node-probes]

NET-POD:
  name: Pod-to-pod reachability
  requirements:
    NET-POD-001:
      title: Probe pods of different clusters answer each other's ICMP echo requests, in both directions.
      severity: blocker
    NET-POD-002:
      title: Probe pods of different clusters reach each other over TCP, in both directions.
      severity: blocker
    NET-POD-003:
      title: Probe pods of different clusters reach each other over UDP, in both directions.
      severity: blocker
    NET-POD-004:
      title: A pod in another cluster sees the sender's own pod address.
      severity: critical
    NET-POD-005:
      title: Probe pods on any two nodes of different clusters reach each other by at least one protocol.
      severity: blocker
    NET-POD-006:
      title: Probe pods on different nodes of one cluster reach each other.
      severity: blocker
    NET-POD-007:
      title: Pod traffic between clusters takes no more hops than the tunnel or, if routed natively, the underlay.
      severity: normal
    NET-POD-008:
      title: Remote kube-dns ClusterIPs answer if services are routed; otherwise the local one is answered locally.
      severity: critical
    NET-POD-009:
      title: Pods reach the egress target with SNAT, under their node's address or one outside the regions.
      severity: critical
      needs: [egress-target]
    NET-POD-010:
      title: A new pod is reachable from every other cluster within the pod_ready budget.
      severity: critical
    NET-POD-011:
      title: A deleted pod's address stops answering and, if reassigned during the check, leads to the new pod.
      severity: critical
    NET-POD-012:
      title: Median pod latency between regions exceeds node latency by at most the rtt_overhead budget.
      severity: normal
      needs: [node-probes]
    NET-POD-013:
      title: Pods of two regions get at least the planned share of the throughput between their nodes.
      severity: minor
      level: should
      needs: [node-probes]
    NET-POD-014:
      title: No expired or finished test pod of an earlier run is left behind.
      severity: minor

NET-MTU:
  name: MTU and encapsulation
  requirements:
    NET-MTU-001:
      title: The pod MTU plus the encapsulation header fits the declared path MTU and every measured one.
      severity: critical
    NET-MTU-002:
      title: A packet of exactly the pod MTU crosses every pair of regions, and one byte more is refused with a reason.
      severity: critical
    NET-MTU-003:
      title: A bulk transfer between any two regions finishes in both directions, with no stall over the budget.
      severity: critical
    NET-MTU-004:
      title: Captured probes between clusters are encapsulated as planned, with node addresses in the outer header.
      severity: critical
      cni: [calico, cilium]
      needs: [node-probes, packet-capture]
    NET-MTU-005:
      title: Where encapsulation is planned, no captured packet has a pod address in its outer header.
      severity: critical
      cni: [calico, cilium]
      needs: [node-probes, packet-capture]
    NET-MTU-006:
      title: All clusters use the planned encapsulation, in the same mode.
      severity: critical
    NET-MTU-007:
      title: IP-in-IP is not used where the cloud drops it.
      severity: critical
    NET-MTU-008:
      title: Newly started pods have the same MTU in all clusters.
      severity: normal
      level: should
    NET-MTU-009:
      title: Tunnel packets from the outside host reach no pod.
      severity: critical
      cni: [calico, cilium]
      needs: [node-probes, outside]
    NET-MTU-010:
      title: A large row written in each region is read intact in another.
      severity: critical
      needs: [database]
    NET-MTU-011:
      title: No device, pod, annotation or k3s setting of Flannel is left on any node.
      severity: normal
      cni: [cilium]

NET-DNS:
  name: DNS
  requirements:
    NET-DNS-001:
      title: Within the cluster domain, every cluster forwards the zones of the other regions and no unplanned zone.
      severity: blocker
    NET-DNS-002:
      title: No cluster forwards queries for existing names of its own zone, and clusters form no forwarding loop.
      severity: critical
    NET-DNS-003:
      title: Every forwarded zone in the cluster domain is named after a namespace that exists in its region.
      severity: critical
    NET-DNS-004:
      title: The Corefile parses, and the DNS servers are Ready and log no rejection of it.
      severity: blocker
    NET-DNS-005:
      title: Forwarded queries go to the present DNS addresses of the remote cluster, and these answer.
      severity: blocker
    NET-DNS-006:
      title: The name of every planned database pod that has an address resolves to it in every cluster.
      severity: blocker
      needs: [database-pods]
    NET-DNS-007:
      title: The short names of all planned database pods resolve inside database pods.
      severity: critical
      needs: [database-pods]
    NET-DNS-008:
      title: The headless service of a remote region lists all its database pods, and the public one resolves.
      severity: critical
      needs: [database-pods]
    NET-DNS-009:
      title: The names of database pods resolve before the pods are Ready.
      severity: critical
      needs: [database-pods]
    NET-DNS-010:
      title: A remote name that does not exist is answered with NXDOMAIN within the DNS latency budget.
      severity: normal
    NET-DNS-011:
      title: Cached answers expire, and a recreated pod resolves in the other clusters, within the DNS change budget.
      severity: critical
      needs: [database-pods, disruption]
    NET-DNS-012:
      title: Local names resolve in every cluster, and so does the external name if one is declared.
      severity: critical
    NET-DNS-013:
      title: Remote zones can be queried over TCP.
      severity: minor
      level: should
    NET-DNS-014:
      title: DNS servers and upstreams are spread over several nodes, and resolution survives the loss of one server.
      severity: critical
      needs: [disruption]
    NET-DNS-015:
      title: While a remote cluster's DNS is down, local names still resolve within the DNS latency budget.
      severity: critical
      needs: [disruption]
    NET-DNS-016:
      title: Forwarding survives a restart of the DNS servers, and neither k3s nor the add-on manager reverts it.
      severity: normal
      needs: [disruption]
    NET-DNS-017:
      title: Cluster DNS does not answer the internet at the nodes' public addresses.
      severity: normal
      level: should
      needs: [outside]
    NET-DNS-018:
      title: Names in the kube-system namespace of a remote cluster do not resolve.
      severity: normal
    NET-DNS-019:
      title: Every database pod knows itself by its full planned name.
      severity: normal
      needs: [database-pods]

DB-FORM:
  name: Database formation and quorum
  requirements:
    DB-FORM-001:
      title: Every region has exactly the planned number of live database nodes.
      severity: blocker
      needs: [database]
    DB-FORM-002:
      title: Clients in every region reach the same database cluster.
      severity: blocker
      needs: [database]
    DB-FORM-003:
      title: Every live database node states the region it runs in, and the database knows exactly the planned regions.
      severity: critical
      needs: [database]
    DB-FORM-004:
      title: Every region's StatefulSet has all its pods Ready.
      severity: critical
      needs: [database-workload]
    DB-FORM-005:
      title: A second attempt to initialise the database is rejected.
      severity: normal
      needs: [database]
    DB-FORM-006:
      title: Before initialisation, database pods run without being Ready and say so on their health address.
      severity: minor
      level: should
      needs: [database]
    DB-FORM-007:
      title: Every join list names planned nodes only, and at least two of each region, or its only one.
      severity: critical
      needs: [database-workload]
    DB-FORM-008:
      title: Every live database node advertises its full name.
      severity: critical
      needs: [database]
    DB-FORM-009:
      title: All live database nodes run the same version, from the same pinned image.
      severity: critical
      needs: [database]
    DB-FORM-010:
      title: Every live database node has a healthy connection to every other, or to the primary if there is one.
      severity: blocker
      needs: [database]
    DB-FORM-011:
      title: A row committed in one region is read at once in the others.
      severity: blocker
      needs: [database]
    DB-FORM-012:
      title: Clients in every region can read and write.
      severity: blocker
      needs: [database]
    DB-FORM-013:
      title: In steady state no range lacks replicas or is unavailable.
      severity: critical
      needs: [database]
    DB-FORM-014:
      title: All data has replicas in three regions (all, if fewer), and can lose any one unless its goal is zone.
      severity: critical
      needs: [database]
    DB-FORM-015:
      title: No two database pods share a node.
      severity: normal
      level: should
      needs: [database-workload]
    DB-FORM-016:
      title: A default storage class exists, all database volumes are bound, and stores have the planned size, if any.
      severity: critical
      needs: [database-workload]
    DB-FORM-017:
      title: The nodes have room for what the database pods request.
      severity: critical
      needs: [database-workload]
    DB-FORM-018:
      title: SQL is reachable in every region, at the public Service or at the declared address.
      severity: critical
      needs: [database]
    DB-FORM-019:
      title: Every database pod answers its health address over HTTPS.
      severity: normal
      needs: [database]
    DB-FORM-020:
      title: In every region, a disruption budget allows at most one database pod to be evicted at a time.
      severity: normal
      needs: [database-workload]
    DB-FORM-021:
      title: Every cluster has its planned database namespace, and none that is planned only for other regions.
      severity: critical
      needs: [database-workload]
    DB-FORM-022:
      title: Clock offsets stay below 80 % of the database's maximum, or below the clock offset budget if it has none.
      severity: critical
      needs: [database]
    DB-FORM-023:
      title: Role bindings of the database name the namespace it really runs in.
      severity: minor
      level: should
      needs: [database-workload]

DB-SURV:
  name: Region-loss survival
  requirements:
    DB-SURV-001:
      title: When any one region loses its database pods, the other regions resume reads and writes within the RTO.
      severity: blocker
      needs: [database, disruption]
    DB-SURV-002:
      title: While the region under test is isolated, the other regions resume reads and writes within the RTO.
      severity: blocker
      needs: [database, disruption]
    DB-SURV-003:
      title: The isolated region acknowledges no write, and its database pods fail their readiness check.
      severity: blocker
      needs: [database, disruption]
    DB-SURV-004:
      title: After each outage of a region, the database is fully replicated again within the rejoin budget.
      severity: critical
      needs: [database, disruption]
    DB-SURV-005:
      title: No write that was acknowledged to the test clients is lost in any outage (RPO 0).
      severity: blocker
      needs: [database, disruption]
    DB-SURV-006:
      title: The loss of two regions stops writes; writes resume within the rejoin budget, with no data lost.
      severity: critical
      needs: [database, disruption]
    DB-SURV-007:
      title: After one pod per region is killed, service resumes within the RTO, or the rejoin budget if quorum was lost.
      severity: normal
      needs: [database, disruption]
    DB-SURV-008:
      title: While one Kubernetes control plane is down, SQL sessions in the other regions neither break nor stall.
      severity: critical
      needs: [database, disruption]
    DB-SURV-009:
      title: While one region's routing control plane restarts, SQL sessions neither break nor stall.
      severity: critical
      cni: [calico, cilium]
      needs: [database, disruption]
    DB-SURV-010:
      title: Database nodes of healthy regions do not restart while another region is out.
      severity: critical
      needs: [database, disruption]
    DB-SURV-011:
      title: Failover from the primary region meets the RTO, and every must_survive database is configured for it.
      severity: critical
      needs: [database, disruption]
    DB-SURV-012:
      title: Every database declared to survive a region has that goal, or has none and is placed so that it does.
      severity: normal
      needs: [database]
    DB-SURV-013:
      title: The database pod that receives SIGTERM exits with code 0 within its grace period.
      severity: normal
      needs: [database, disruption]
    DB-SURV-014:
      title: Clients whose own region lost its database pods can use another region's by name.
      severity: normal
      needs: [database, disruption]

NET-POL:
  name: Policy and ports
  requirements:
    NET-POL-001:
      title: Pods without a role reach each other between clusters on the probed TCP and UDP ports.
      severity: critical
      needs: [policy]
    NET-POL-002:
      title: Database pods carry their region's label from the pod template on.
      severity: critical
      needs: [database-pods]
    NET-POL-003:
      title: No evaluated policy or rule is void because its selectors contradict themselves.
      severity: critical
      needs: [policy]
    NET-POL-004:
      title: No evaluated policy or rule with satisfiable selectors lacks a matching endpoint, set or declared role.
      severity: normal
      needs: [policy]
    NET-POL-005:
      title: Database pods reach each other between regions on the declared SQL and RPC ports.
      severity: blocker
      needs: [policy]
    NET-POL-006:
      title: Database pods reach each other between regions on the declared HTTP port.
      severity: critical
      needs: [policy]
    NET-POL-007:
      title: Between database pods, ingress and egress policy each allow only the declared ports.
      severity: critical
      needs: [policy]
    NET-POL-008:
      title: Database pods of one region reach each other on the declared ports.
      severity: blocker
      needs: [policy]
    NET-POL-009:
      title: Database pods can still ask their cluster's DNS, over UDP and TCP.
      severity: blocker
      needs: [policy]
    NET-POL-010:
      title: Readiness probes pass under the policy.
      severity: critical
      needs: [policy, database]
    NET-POL-011:
      title: Ingress to database pods is limited to the declared roles and ports, and to the pod's own node.
      severity: critical
      needs: [policy]
    NET-POL-012:
      title: Every declared client role reaches the database on its declared ports.
      severity: critical
      needs: [policy]
    NET-POL-013:
      title: Egress from database pods is limited to the declared roles and ports, and to cluster DNS.
      severity: critical
      needs: [policy]
    NET-POL-014:
      title: Every cluster has ingress and egress policy that selects its region's database labels.
      severity: critical
      needs: [policy]
    NET-POL-015:
      title: Policy applies to new connections to a pod that is labelled later or recreated.
      severity: normal
      needs: [policy]
    NET-POL-016:
      title: Each cluster's policy engine knows the database pods of the other clusters.
      severity: critical
      cni: [calico, cilium]
      needs: [policy]
    NET-POL-017:
      title: Connections that a temporary NetworkPolicy denies to test pods succeed once it is deleted.
      severity: normal
      needs: [policy, disruption]
    NET-POL-018:
      title: The published sample policy is recognised as one that isolates everything.
      severity: minor
      cni: [calico]
    NET-POL-019:
      title: Peer selectors in the database's Cilium policies state their cluster scope explicitly.
      severity: normal
      needs: [policy]
      cni: [cilium]
    NET-POL-020:
      title: Peer selectors in the database's Cilium policies state their namespace scope explicitly.
      severity: normal
      needs: [policy]
      cni: [cilium]
    NET-POL-021:
      title: Under the policy all database nodes are live and connected, and regions read each other's writes.
      severity: critical
      needs: [policy, database]
    NET-POL-022:
      title: The API accepts each policy of a supported kind in a dry run, without dropping any field.
      severity: critical
      needs: [policy]

SEC-TLS:
  name: TLS and certificates
  requirements:
    SEC-TLS-001:
      title: The SQL port turns plaintext away and insists on TLS.
      severity: blocker
      needs: [database]
    SEC-TLS-002:
      title: The console port speaks HTTPS with a certificate of the cluster's authority.
      severity: critical
      needs: [database-workload]
    SEC-TLS-003:
      title: The node and client Secrets of all regions hold exactly the planned CA certificates.
      severity: blocker
      needs: [database-workload]
    SEC-TLS-004:
      title: A region's node certificates carry all the names planned for that region.
      severity: critical
      needs: [database-workload]
    SEC-TLS-005:
      title: The name that each database pod advertises is in the certificate that it serves.
      severity: critical
      needs: [database-workload]
    SEC-TLS-006:
      title: Every region has node certificates of its own that do not pass for another region's names.
      severity: critical
      needs: [database-workload]
    SEC-TLS-007:
      title: Node and client certificates carry the subject and the usages that the database asks for.
      severity: critical
      needs: [database-workload]
    SEC-TLS-008:
      title: No CA private key is in a Secret of the database's namespaces or among the keys mounted in its pods.
      severity: blocker
      needs: [database-workload]
    SEC-TLS-009:
      title: Each region's namespace has the secrets of the database's node and root client.
      severity: critical
      needs: [database-workload]
    SEC-TLS-010:
      title: Mounted keys can be read by their owner alone.
      severity: normal
      needs: [database-workload]
    SEC-TLS-011:
      title: The root client's key is not mounted in database pods.
      severity: normal
      level: should
      needs: [database-workload]
    SEC-TLS-012:
      title: Every certificate in the database's Secrets and at its ports is valid now and for the planned time ahead.
      severity: critical
      needs: [database-workload]
    SEC-TLS-013:
      title: The declared SQL user cannot log in without credentials, or with a certificate of another CA.
      severity: blocker
      needs: [database]
    SEC-TLS-014:
      title: The demonstration users of the guides cannot log in with their published password.
      severity: critical
      needs: [database]
    SEC-TLS-015:
      title: A node with a certificate of another authority is not let in.
      severity: critical
      needs: [database]

MESH-CP:
  name: Mesh control plane
  requirements:
    MESH-CP-001:
      title: The mesh's components report themselves healthy in every cluster.
      severity: critical
      cni: [calico, cilium]
    MESH-CP-002:
      title: Every cluster is connected to every other, both ways.
      severity: blocker
      needs: [federation]
    MESH-CP-003:
      title: Every cluster's store holds its own state, and that of other clusters only as cached copies.
      severity: critical
      needs: [federation]
    MESH-CP-004:
      title: A remote cluster may read a store and never write it.
      severity: critical
      needs: [federation]
    MESH-CP-005:
      title: The store rejects plaintext, anonymous clients and credentials of an unknown issuer.
      severity: critical
      needs: [federation]
    MESH-CP-006:
      title: The store's server certificate is valid for the name that the mesh uses.
      severity: critical
      needs: [federation]
    MESH-CP-007:
      title: All clusters trust one authority, or each other's.
      severity: critical
      cni: [cilium]
      needs: [federation]
    MESH-CP-008:
      title: Every cluster has an endpoint configured for each other cluster, and for no unplanned one.
      severity: critical
      needs: [federation]
    MESH-CP-009:
      title: Every configured remote cluster has a CA certificate, and a client key pair or a token.
      severity: critical
      needs: [federation]
    MESH-CP-010:
      title: While one cluster's mesh control plane is down, running pods of all clusters still reach each other.
      severity: critical
      cni: [calico, cilium]
      needs: [control-plane, disruption]
    MESH-CP-011:
      title: Once a failed control plane is back, changes in its cluster spread again within the convergence time.
      severity: critical
      cni: [calico, cilium]
      needs: [control-plane, disruption]
    MESH-CP-012:
      title: Every node can open the mesh endpoint of every other cluster at its configured address.
      severity: critical
      needs: [federation]
    MESH-CP-013:
      title: The mesh's store and Kubernetes' own do not fight over one port of a node.
      severity: critical
      cni: [cilium]
    MESH-CP-014:
      title: All clusters forward in the same way and run compatible versions.
      severity: normal
      cni: [calico, cilium]
    MESH-CP-015:
      title: All of the mesh's own health probes succeed, or all of its BGP sessions are established.
      severity: critical
      cni: [calico, cilium]
    MESH-CP-016:
      title: Every BGP session is with a declared peer.
      severity: critical
      cni: [calico]
      needs: [bgp]
    MESH-CP-017:
      title: No node has pods, devices or settings of another known network plug-in.
      severity: critical
    MESH-CP-018:
      title: Services that span clusters balance over the connected ones, and none is in a database namespace.
      severity: normal
      needs: [federation]
    MESH-CP-019:
      title: All servers of a cluster are members of its store, with a majority to spare.
      severity: critical
      cni: [cilium]
