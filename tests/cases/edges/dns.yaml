NET-DNS-001 on cluster-ip-dns:
- inconclusive: dns.namespaces[0] removed
NET-DNS-004 on cluster-ip-dns:
- remark: dns.configurations[0] {reconciler=k3s}
- violated: dns.servers[0] {errors=[first, second]}
- violated: dns.servers[0] {ready=false}
- violated: dns.servers[:2] removed
NET-DNS-005 on node-port-dns:
- violated: dns.frontends[2:4] {port=5353}
- remark: dns.servers[0] {address=$dns.frontends.2.address}; dns.frontends[2:4] removed
- violated: dns.frontends[2:4] removed
- inconclusive: dns.frontends[2:4] removed; dns.gaps added {region=$plan.regions.0.name, subject=balancer, error=pending, parts=[frontends]}
- inconclusive: dns.responses[direct=True][0] {outcome=inconclusive}
- violated: dns.responses[direct=True][0] {code=REFUSED}; dns.responses[direct=True][0] copied {code=SERVFAIL}
- remark: dns.frontends[2] copied {balancer=true, address=192.88.99.1}
- met: dns.frontends[2] copied {balancer=true}
NET-DNS-006 on cluster-ip-dns:
- met: dns.responses {seconds=1}
- violated: dns.responses[purpose=database-pod][2] {seconds=1.1}
- inconclusive: dns.responses[purpose=database-pod][2] {seconds=1.1, repetition={first=slow, control_failure=slow}}
- violated: dns.members[0] {address=null}
- violated: dns.services[1] removed
- violated: dns.services[1] {address=null}
- violated: dns.services[0] {ports=[[http, 8080]]}
- met: dns.services[0] {ports=[[grpc, 26257]]}
- violated: dns.responses[kind=SRV][0] {targets=[]}
- violated: dns.responses[kind=SRV][0] {addresses=[198.18.0.1]}; dns.owners added {region=us-east-1, namespace=web, pod=a, address=198.18.0.1, state=Running}; dns.owners copied {region=us-east-2}
- met: plan.database {replicas=2}
- remark: dns.responses[kind=SRV][0] {truncated=true, targets=[]}
- violated: dns.responses[kind=SRV][0] {truncated=true, targets=[]}; dns.responses[protocol=tcp] removed
NET-DNS-007 on cluster-ip-dns:
- met: dns.members[0] {ndots=3}
- remark: dns.members[0] {ndots=2}
- inconclusive: dns.members[0] {short_names=[], ndots=0}
- inconclusive: dns.members[0] {lookup_error=no getent}
- violated: dns.members[0] {short_names=[[db, null]], search=[]}
- violated: dns.members[0] {short_names=[[db.a.svc.b, null]], search=[example.net]}
NET-DNS-009 on cluster-ip-dns:
- met: dns.members[0] {ready=false}
- met: dns.members[0] {ready=false, address=null}; dns.responses {code=NXDOMAIN}
NET-DNS-010 on cluster-ip-dns:
- remark: dns.responses[purpose=absent][0] {seconds=1, repetition={first=slow}}
- violated: dns.responses[purpose=absent][1:] {seconds=1.1, repetition={first=slow}}
- inconclusive: dns.responses[purpose=absent][0] {code='', outcome=dropped, repetition={first=slow, control_failure=slow}}
- violated: dns.responses[purpose=absent][0] {code=SERVFAIL, repetition={first=slow, control_failure=slow}}
- met: dns.samples added {source=[us-east-1, a], kind=resolver, target=dns, zone=b, rounds=[[0, 20]]}; dns.samples copied {kind=upstream, rounds=[[5, 9], [5, 9]]}
NET-DNS-011 on cluster-ip-dns:
- met: plan.budgets {dns_change=35}
- violated: plan.budgets {dns_change=34}
- violated: plan.budgets {dns_change=34}; dns.configurations[0] removed
NET-DNS-012 on cluster-ip-dns:
- violated: dns.responses[0] {addresses=[]}
- violated: dns.propagation added {region=us-east-1, node=a, pod=coredns, service=s, failure=NXDOMAIN}
- inconclusive: dns.propagation added {region=us-east-1, node=a, pod=coredns, service=s, failure=timeout, control_failure=timeout}
- remark: dns.propagation added {region=us-east-1, node=a, pod=coredns, service=s, failure=timeout, control_failure=timeout}; dns {caches=$dns.configurations}
- violated: dns.samples added {source=[us-east-1, a], kind=resolver, target=dns, rounds=[[5, 9], [5, 9]]}; dns.samples copied {kind=server}; dns.samples[1] copied {source=[us-east-1, b]}
NET-DNS-014 on node-port-dns:
- met: dns.frontends[2:4] removed
- advisory: dns.frontends[2:6] removed
- met: dns.frontends[2:6] removed; dns.frontends[2] {balancer=true}
- inconclusive: dns.frontends[:8] removed
- advisory: dns.servers[:2] {ready=false}
NET-DNS-017 on cluster-ip-dns:
- met: dns {outside=[[us-east-1, 198.51.100.1, 53, refused]]}
- inconclusive: dns {outside=[[us-east-1, 172.20.0.10, 53, dropped]]}
- met: dns {outside=[[us-east-1, 172.20.0.10, 53, dropped]]}; dns.frontends[0] {balancer=true}
- inconclusive: dns {outside=[[us-east-1, 172.20.0.10, 53, inconclusive]]}; dns.frontends[0] {balancer=true}
- violated: dns {outside=[[us-east-1, 198.51.100.1, 53, open]]}
