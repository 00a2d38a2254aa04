NET-POD-002 on calico:
- violated: reachability.probes[216:] removed; reachability.probes[source=0][6:12] {outcome=dropped}; reachability.probes[target=0] removed
- violated: reachability.probes[216:] removed; reachability.probes[source=0][target=3] {outcome=dropped}; reachability.probes[target=0] removed
- violated: reachability.probes[source=0][6:12] {outcome=refused, detail=reset}; reachability.probes[source=0][6] {detail=rare}
- violated: reachability.probes[source=0][7:9] {outcome=dropped}; reachability.probes[source=1][7] {outcome=dropped}
- violated: reachability.probes[source=0][7] {outcome=prohibited}
- inconclusive: reachability.probes[source=0][7] {outcome=inconclusive, detail=no socket}
- inconclusive: reachability.probes[source=0][7] {outcome=dropped}; reachability.agents[3] {error=killed}
- inconclusive: reachability.probes[source=0] removed; reachability.agents[0] removed
- inconclusive: reachability.probes[source=0][7] removed
- met: reachability.agents[0] {loopback_ok=false}
- remark: reachability.agents[0] {retries=1}
NET-POD-004 on calico:
- advisory: reachability.probes[7] {seen_source=198.18.0.1}
- advisory: reachability.probes[7] {seen_source=10.1.1.10}
- inconclusive: reachability.probes[7] {seen_source=null}
- inconclusive: reachability.probes[7] {outcome=refused}
- met: plan.regions {ipv6_pod_cidr='fd00::/64'}; reachability {ipv6=$reachability}
- advisory: plan.regions {ipv6_pod_cidr='fd00::/64'}; reachability.probes[7] {seen_source=198.18.0.1}
- inconclusive: plan.regions {ipv6_pod_cidr='fd00::/64'}; reachability.probes[7] {seen_source=null}; reachability {ipv6=$reachability}
NET-POD-006 on calico:
- met: plan.regions[0] {node_count=1}; reachability.probes[:72] removed
- inconclusive: plan.regions {node_count=2}; reachability.probes[:72] removed
- not-applicable: plan.regions {node_count=1, max_node_count=1}
NET-POD-008 on calico:
- inconclusive: paths.services[0] {outcome=inconclusive, detail=no socket}
- violated: paths.services[0] {answered_by=us-west-1}
- violated: paths.services[0] {outcome=dropped, other_sender=192.168.64.9}
- met: paths.propagation added {region=us-east-1, node=a, service=s, seconds=2}
- violated: paths.propagation added {region=us-east-1, node=a, service=s, failure=timeout}
- violated: paths.propagation added {region=us-east-1, node=a, service=s, failure=timeout}; paths.propagation copied {node=b, seconds=9}; paths.propagation[0] copied {region=us-east-2}
- inconclusive: paths.propagation added {region=us-east-1, node=a, service=s, failure=timeout, control_failure=timeout}
- met: paths.propagation added {region=us-east-1, node=a, service=s, control_failure=timeout}
NET-POD-008 on cilium:
- inconclusive: paths.services[0] {answered_by=''}
- met: paths.services[2] {answered_by=''}
- not-tested: plan.dns {deployment=kube-dns}; paths.services {answered_by=''}
- inconclusive: plan.dns {deployment=kube-dns}; paths.services[0] {outcome=inconclusive, detail=no socket}
- inconclusive: plan.dns {deployment=kube-dns}; paths.services[:18] removed
- violated: paths.services[1] {outcome=dropped}
- remark: paths.services[2] {address=10.44.0.10}
- met: paths.services[2] {address=10.44.0.10, outcome=dropped}
NET-POD-009 on calico:
- violated: paths.egress[0] {seen_source=10.1.1.10}
- inconclusive: paths.egress[0] {seen_source=null}
- inconclusive: paths.egress[0] {outcome=inconclusive, detail=no socket}
- violated: addressing.pools[0] {nat_outgoing=false}; paths.egress[0] {outcome=dropped, seen_source=null, detail=timeout}
- violated: addressing.pools[0] {nat_outgoing=false}; paths.egress[:3] {seen_source=$inventory.pods.0.ip}
NET-POD-015 on quality:
- violated: loss.samples[0] {stuck=[700, 800], delayed=1}
- violated: loss.samples[0] {stuck=[700, 800]}; loss.samples[12] {stuck=[900]}
- met: loss.samples[0] {stuck=[700, 800], delayed=2}
- violated: loss.samples[0] {delayed=10}
- inconclusive: loss.samples[0] {held=false, delayed=1}
- met: loss.samples[0] {held=false}
- met: loss.samples[0] {held=false, delayed=1}; plan.cni_settings {encapsulation=ipip}
- met: loss.samples[0] {delivered=1}
- violated: loss.samples[0] {lost_datagrams=90}; loss.samples[12] {lost_datagrams=10}
- violated: loss.samples[0] {lost_datagrams=91}; loss.samples[12] {lost_datagrams=11}
- violated: loss.samples[0] {stuck=[10, 70], failing_ports=[[1, 2, 16], [5, 6, 16], [10, 40, 16], [20, 30, 16], [40, 70, 16]]}
- violated: loss.samples[0] {stuck=[10], failing_ports=[[10, 40, 16]]}; loss.samples[12] {stuck=[10], failing_ports=[[10, 40, 16]]}
- remark: idle.heartbeats[0] {blackouts=[[60, 5], [120, 9]]}
- violated: idle.heartbeats[:2] {blackouts=[[60, 5]]}; loss.samples[0] {lost_segments=90}
- remark: idle.heartbeats[0] {answered=0}
NET-POD-017 on quality:
- met: performance.rtts {microseconds=[400000, 400000]}
- advisory: performance.rtts {microseconds=[400001, 400001]}
- violated: performance.rtts[:2] {microseconds=[50000, 50000, 50000, 50000, 50000, 50000, 50000, 50000, 50000, 60000]}; plan.budgets {rtt=0.04}
- inconclusive: performance.rtts[0] {microseconds=[]}
NET-POD-019 on quality:
- met: performance.transfers[0] {rate=2e6, steady=2e6, ceiling=2e6}
- advisory: performance.transfers[0] {rate=1.25e6, steady=1.25e6, ceiling=1.25e6}
- inconclusive: performance.transfers[0] {rate=1e6, steady=1e6, ceiling=1e6, transfers=1}
- inconclusive: performance.transfers[0] {rate=1e6, steady=1e6, ceiling=2e6}
- met: performance.transfers[0] {rate=1e6, sustained=2e6}
- inconclusive: performance.transfers[0] {rate=1e6, sustained=1.2e6}
- violated: performance.payloads[0] {changed=3}
- met: performance.payloads[12] {changed=3}
NET-POD-020 on quality:
- met: plan {soak=61}
- inconclusive: plan {soak=62}
- met: idle.samples[0] {control=false, seconds=0}
- inconclusive: idle.samples[0] {survived=false, control=false}
- remark: idle.samples[12] {seconds=null}
- violated: idle.samples[12] {survived=false, reset=true, seconds=0}
NET-POD-022 on quality:
- advisory: "database_ports {traffic_limits=[[us-east-1, db-a, 'kubernetes.io/ingress-bandwidth: 1M']]}"
- not-tested: database_ports.exchanges removed
- inconclusive: database_ports.exchanges.attempts {outcome=unreachable}
- violated: database_ports.exchanges[0].attempts {outcome=unreachable}
- violated: database_ports.exchanges[0].attempts {lost=20}
- violated: database_ports.exchanges[0] {attempts=[{outcome=stalled}, {outcome=answered}, {outcome=stalled, unacked=true, lost_size=900}, {outcome=answered}]}
- met: database_ports.exchanges[0] {attempts=[{outcome=stalled}, {outcome=answered, mss=9, route_mtu=9}, $database_ports.exchanges.1.attempts.0]}
- met: database_ports.exchanges[0].attempts {path_mtu=1446, rtt_us=50000}
- remark: database_ports.exchanges[0].attempts {path_mtu=1445}
- met: database_ports.exchanges.attempts {rtt_us=400000}
- advisory: database_ports.exchanges.attempts {rtt_us=400001}
- advisory: database_ports.exchanges.attempts {rtt_us=900000}; plan.budgets {rtt_spread=0.02}
- violated: database_ports.exchanges.attempts {rtt_us=50000}; plan.budgets {rtt=0.04}
- advisory: database_ports.exchanges[:2].attempts {rtt_us=50000}; plan.budgets {rtt=0.05}
- violated: database_ports.exchanges[:2].attempts {rtt_us=50000}; plan.budgets {rtt_spread=0.02}
- violated: database_ports.exchanges.dials {seconds=1.9}; database_ports.exchanges[0].dials {outcome=timeout}; database_ports.exchanges.dials copied {}; database_ports.exchanges.dials copied {}
- inconclusive: database_ports.exchanges.dials {seconds=2}; database_ports.exchanges[0].dials {outcome=timeout}; database_ports.exchanges.dials copied {}; database_ports.exchanges.dials copied {}
- met: database_ports.exchanges[0] {dials=[{outcome=timeout, seconds=4}, {outcome=rejected, seconds=1}]}
- violated: database_ports.samples added {source=[us-east-1, a], kind=database, target=db, rounds=[[5, 20], [6, 20]]}
- violated: database_ports.samples added {source=[us-east-1, a], kind=database, target=db, rounds=[[5, 20], [6, 20]]}; database_ports.samples copied {source=[us-east-1, b], error=reset}
- remark: database_ports.samples added {source=[us-east-1, a], kind=database, target=db, rounds=[[9, 20], [0, 20]]}
- remark: database_ports.samples added {source=[us-east-1, a], kind=database, target=db, rounds=[[1, 20], [2, 20]]}
- remark: database_ports.samples added {source=[us-east-1, a], kind=database, target=db, rounds=[[9, 9], [9, 9]]}
- violated: database_ports.samples added {source=[us-east-1, a], kind=database, target=db, rounds=[[9, 9], [9, 9]], delayed=1}
NET-POD-023 on quality:
- violated: database_routes.lookups[0] {route=blackhole, reference=''}; database_routes.lookups[2] {route=prohibit}
- violated: database_routes.lookups[0] {route=dev eth0, origin=10.0.0.9, ports=[26257]}
- met: database_routes.lookups[0] {route=dev eth0, reference=unreachable}
- remark: database_routes.lookups[0] {route=unreachable, origin=10.0.0.9}
