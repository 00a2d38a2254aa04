NET-MTU-001 on calico:
- inconclusive: mtu.paths[0] {interface_mtu=null}
- violated: mtu.paths[0] {interface_mtu=1451}; mtu.paths[source.on_host=True] {largest=1501}
- remark: mtu.paths[source.on_host=False] {interface_mtu=1400}; mtu.paths[-1] {largest=1499}
- violated: mtu.paths[source.on_host=True][0] {largest=null}; mtu.paths[source.on_host=True][1] {largest=1400, refusal=null, detail=unknown}
- inconclusive: mtu.paths[source.on_host=True] {largest=null}
- remark: mtu.paths[source.on_host=True] removed
- violated: plan.underlay {path_mtu=9001}; mtu.paths {interface_mtu=8451, largest=9001}
- violated: plan.underlay {path_mtu=9001, cloud=azure}; mtu.paths {interface_mtu=1451, largest=9001}
- violated: plan.cni_settings {encryption=ipsec}; plan.underlay {path_mtu=1499}
- remark: plan.cni_settings {encapsulation=none}; mtu.paths {interface_mtu=9001, largest=1500, mss=1448}
- violated: plan.cni_settings {encapsulation=none}; mtu.paths {interface_mtu=9001, largest=1500, mss=1449}
- met: plan.cni_settings {encapsulation=none}; mtu.paths {interface_mtu=1500, largest=1500}
NET-MTU-002 on calico:
- violated: mtu.paths[0] {largest=null}; mtu.paths[1] {refused=null}
- violated: mtu.paths[0] {refusal=null}
- violated: mtu.paths[0] {refusal=silence}
- violated: mtu.paths[0] {largest=1449, refused=1450, refusal=silence}
- violated: mtu.paths[0] {largest=1400, refusal=fragmentation-needed, reported=null, refused_by=10.0.1.1}
- violated: mtu.paths[0] {largest=1400, detail=local error}; mtu.paths[source.on_host=True][0] {largest=1450, cached=1450}
- violated: mtu.paths[0] {largest=1400}; mtu.paths[source.on_host=True][0] {cached=1450}
- remark: mtu.paths[0] {mss=1399}
- remark: mtu.paths[-1] {largest=1499}
- remark: mtu.paths[-1] {refusal=silence}
- remark: plan.cni_settings {encryption=ipsec}
- met: mtu.database_pods added {region=us-east-1, node=us-east-1-node-1, name=db, interface_mtu=1450, route_mtu=null, node_interface=[veth, 1450]}
- violated: mtu.database_pods added {region=us-east-1, node=us-east-1-node-1, name=db, interface_mtu=1450, route_mtu=null, node_interface=[veth, 1449]}
- violated: mtu.database_pods added {region=us-east-1, node=us-east-1-node-1, name=db, interface_mtu=1449, route_mtu=1450, node_interface=null}
- violated: mtu.database_pods added {region=us-east-1, node=us-east-1-node-1, name=db, interface_mtu=1450, route_mtu=1400, node_interface=null}
NET-MTU-003 on calico:
- met: mtu.transfers[0] {longest_stall=2, changed=0}
- violated: mtu.transfers[0] {longest_stall=2.1, retransmits=3}
- inconclusive: mtu.transfers[0] {seconds=0, sent=0}
- inconclusive: mtu.transfers[0] {detail=reset}
- violated: mtu.transfers[0] {changed=1}
- violated: mtu.transfers[0] {longest_stall=2.1, sent=1000}
- violated: mtu.transfers[0] {longest_stall=2.1, changed=0}
NET-MTU-004 on tunnels:
- violated: encapsulation.captures.packets {protocol=4}
- violated: encapsulation.captures.packets {protocol=47}
- met: encapsulation.tunnels {vni=null}
- met: encapsulation.tunnels removed; encapsulation.captures.packets {port=8472}
- met: plan.cni_settings {encapsulation=geneve}
- met: plan.cni_settings {encapsulation=ipip}; encapsulation.captures.packets {protocol=4, dont_fragment=true}
- violated: encapsulation.captures[0].packets[0] {marked=false}; encapsulation.captures[0].packets[1] {vni=1}
- inconclusive: encapsulation.captures[0] {control_seen=false, interface=''}
NET-MTU-006 on cilium:
- violated: components.datapaths[0] {port=4789}
- met: components.datapaths {port=4789}
- met: components.datapaths[0] {port=null}
NET-MTU-006 on calico:
- violated: addressing.pools {encapsulation=ipip}
- violated: addressing.pools[0] {encapsulation=ipip}
- violated: components.datapaths {encapsulation=ipip}
- met: components.datapaths removed; components.gaps added {region=us-east-1, subject=nodes, error=timeout}
NET-MTU-008 on calico:
- inconclusive: mtu.paths[:6] {interface_mtu=null}
- violated: mtu.paths[source.on_host=False] copied {interface_mtu=1400}
NET-MTU-010 on cockroachdb:
- violated: database.large_rows[0] removed; database.large_rows[0] {seen=false}
- violated: database.large_rows[0] {seen=null, detail=timeout, repetition={first=timeout}}
- remark: database.large_rows[0] {repetition={first=timeout}}
- inconclusive: database.large_rows[0] {seen=null, repetition={first=timeout, control_failure=slow}}
- met: database.cross_region_reads removed
