NET-UNDR-003 on azure:
- inconclusive: networks.peerings[0] {allows_traffic=null}
- violated: networks.peerings[0] {active=false, state=Initiated}; networks.peerings[0] copied {state=Disconnected}
- violated: networks.peerings[0] {peer_network=198.18.0.0/16}
NET-UNDR-004 on aws:
- remark: networks.route_tables[0].routes added {destination=172.20.0.0/16, target=blackhole}
- violated: networks.route_tables[0].routes added {destination=10.0.0.0/8, target=blackhole}; networks.route_tables[0].routes added {destination=10.1.9.0/24, target=blackhole}
NET-UNDR-006 on nodes:
- inconclusive: reachability.probes[source=12] {outcome=dropped}; reachability.agents[12] {error=killed}
- met: reachability.agents[12] {loopback_ok=false}
NET-UNDR-007 on nodes:
- inconclusive: underlay.traces {reached=false}; underlay.traces[0] {hops=[]}
NET-UNDR-010 on tunnels:
- inconclusive: encapsulation.crafted[0] {arrived=null}
- inconclusive: encapsulation.crafted[0] removed
- remark: encapsulation.crafted {arrived=false}
- violated: encapsulation.crafted {reached=null}; encapsulation.crafted[0] {arrived=false}
- not-tested: encapsulation {skip_reason=needs probes.capture}
NET-UNDR-012 on nodes:
- inconclusive: underlay.outside[role=ssh] removed
- inconclusive: underlay.outside[role=api-server] removed
- met: underlay.outside[role=ssh] removed; plan.underlay {open_ports=[[23, 6443]]}
NET-UNDR-013 on azure:
- inconclusive: plan.underlay {administrators=[]}
NET-UNDR-014 on tunnels:
- inconclusive: encapsulation.crafted {reached=false}
- not-tested: encapsulation.crafted[sender=external] removed
NET-UNDR-016 on aws:
- inconclusive: networks.instances[0] {ip_forwarding=null, node=''}
- inconclusive: networks.instances {ip_forwarding=false}; addressing.pools removed
NET-UNDR-017 on nodes:
- violated: underlay.settings[0] removed; underlay.settings[2] {value=''}
- violated: underlay.settings[1] {persistent=0}
- met: underlay.settings[1] {persistent=0, persistence_known=false}
- violated: underlay.settings[0] {persistent=null}; plan.cni_settings {kind=native}
NET-UNDR-020 on nodes:
- advisory: underlay.clocks {offset=0, uncertainty=0}; underlay.clocks[5] {offset=0.25}
- advisory: underlay.clocks {offset=2, uncertainty=0}; underlay.clocks[5] {offset=1, uncertainty=0.75}
- advisory: underlay.clocks {offset=0, uncertainty=0}; underlay.clocks[5] {offset=-0.9}
- inconclusive: underlay.clocks {offset=0, uncertainty=0}; underlay.clocks[5] {offset=0.5, uncertainty=0.9}
- met: underlay.clocks {offset=0, uncertainty=0.25}; underlay.clocks[5] {offset=0.4}; plan.budgets {clock_offset=1}
