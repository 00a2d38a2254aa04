# The fields are described in docs/internals/catalogue.md.
area: NET-DNS
name: DNS
depends_on: [NET-UNDR-006, NET-POD-001, NET-DNS-005]

requirements:
  NET-DNS-001:
    title: Within the cluster domain, every cluster forwards the zones of the other regions and no unplanned zone.
    severity: blocker
    layer: dns
    causes: [dns-failure, NET-POD-008]

  NET-DNS-002:
    title: No cluster forwards queries for existing names of its own zone, and clusters form no forwarding loop.
    severity: critical
    layer: dns
    causes: [dns-failure, NET-POD-008]

  NET-DNS-003:
    title: Every forwarded zone in the cluster domain is named after a namespace that exists in its region.
    severity: critical
    layer: dns
    causes: [dns-failure, NET-POD-008]

  NET-DNS-004:
    title: The Corefile parses, and the DNS servers are Ready and log no rejection of it.
    severity: blocker
    layer: dns
    causes: [dns-failure, NET-POD-008]

  NET-DNS-005:
    title: Forwarded queries go to the present DNS addresses of the remote cluster, and these answer.
    severity: blocker
    layer: dns
    symptom_of: [dns-failure, remote-dns-unreachable]
    causes: [dns-failure, NET-POD-008]

  NET-DNS-006:
    title: The name of every planned database pod that has an address resolves to it in every cluster.
    severity: blocker
    needs: [database-pods]
    layer: dns
    symptom_of: [pod-records-missing, remote-dns-unreachable]
    causes: [dns-failure, NET-POD-008]

  NET-DNS-007:
    title: The short names of all planned database pods resolve inside database pods.
    severity: critical
    needs: [database-pods]
    layer: dns
    symptom_of: [pod-records-missing, remote-dns-unreachable]
    causes: [dns-failure, NET-POD-008]

  NET-DNS-008:
    title: The headless service of a remote region lists all its database pods, and the public one resolves.
    severity: critical
    needs: [database-pods]
    layer: dns
    symptom_of: [pod-records-missing, remote-dns-unreachable]
    causes: [dns-failure, NET-POD-008]

  NET-DNS-009:
    title: The names of database pods resolve before the pods are Ready.
    severity: critical
    needs: [database-pods]
    layer: dns
    symptom_of: [pod-records-missing]
    causes: [dns-failure, NET-POD-008]

  NET-DNS-010:
    title: A remote name that does not exist is answered with NXDOMAIN within the DNS latency budget.
    severity: normal
    layer: dns
    symptom_of: [dns-failure, remote-dns-unreachable]

  NET-DNS-011:
    title: Cached answers expire, and a recreated pod resolves in the other clusters, within the DNS change budget.
    severity: critical
    needs: [database-pods, disruption]
    layer: dns
    symptom_of: [slow-convergence, dns-failure]
    causes: [DB-SURV-004, DB-SURV-006, DB-SURV-007]

  NET-DNS-012:
    title: Local names resolve in every cluster, and so does the external name if one is declared.
    severity: critical
    layer: dns
    symptom_of: [dns-failure]
    causes: [dns-failure, NET-POD-008]

  NET-DNS-013:
    title: Remote zones can be queried over TCP.
    severity: minor
    level: should
    layer: dns
    affects_service: false
    symptom_of: [dns-failure, remote-dns-unreachable]

  NET-DNS-014:
    title: DNS servers and upstreams are spread over several nodes, and resolution survives the loss of one server.
    severity: critical
    needs: [disruption]
    layer: dns
    affects_service: false

  NET-DNS-015:
    title: While a remote cluster's DNS is down, local names still resolve within the DNS latency budget.
    severity: critical
    needs: [disruption]
    layer: dns
    affects_service: false
    symptom_of: [dns-failure]

  NET-DNS-016:
    title: Forwarding survives a restart of the DNS servers, and neither k3s nor the add-on manager reverts it.
    severity: normal
    needs: [disruption]
    layer: dns
    affects_service: false

  NET-DNS-017:
    title: Cluster DNS does not answer the internet at the nodes' public addresses.
    severity: normal
    level: should
    needs: [outside]
    layer: dns
    affects_service: false

  NET-DNS-018:
    title: Names in the kube-system namespace of a remote cluster do not resolve.
    severity: normal
    layer: dns
    affects_service: false
    symptom_of: [remote-dns-unreachable]

  NET-DNS-019:
    title: Every database pod knows itself by its full planned name.
    severity: normal
    needs: [database-pods]
    layer: dns
    symptom_of: [pod-records-missing]
    causes: [dns-failure, NET-POD-008]
