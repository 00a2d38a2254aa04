NET-ROUTE-001 on calico:
- violated: configuration.identities[0] {as_number=null}
- met: configuration.node_overrides[0] {as_number=64512}
- met: plan.regions {as_number=64512}; configuration.identities {as_number=64512}
- violated: configuration.identities[2] {as_number=64513}
NET-ROUTE-001 on cilium:
- violated: plan.regions[0] {cluster_name=null}; configuration.identities[0] {cluster_id=9}
NET-ROUTE-002 on calico:
- inconclusive: configuration.identities[0] {full_node_mesh=null}
- violated: routing.sessions[0] {name=Mesh_10_1_1_10}
NET-ROUTE-003 on calico:
- violated: inventory.nodes[0] {labels=[]}
- violated: inventory.nodes[1:3] {labels=$inventory.nodes.0.labels}
- remark: plan.regions {cluster_id=null}; configuration.node_overrides[:2] {reflector_cluster_id=1.1.1.1}
- violated: plan.regions {cluster_id=null}; configuration.node_overrides[:2] {reflector_cluster_id=1.1.1.1}; configuration.identities {as_number=1}
NET-ROUTE-004 on cilium:
- inconclusive: components.components[name=clustermesh-apiserver][0] {desired=null}
- violated: components.components[name=clustermesh-apiserver][0] {desired=0}
- violated: components.components[name=clustermesh-apiserver][0] {ready=null}
- violated: components.components[name=clustermesh-apiserver][0] removed
- violated: inventory.pods[-1] {terminating=true}
- violated: inventory.pods[-1] {ready=false}
- inconclusive: inventory.pods[-2:] {node=null}
NET-ROUTE-005 on calico:
- violated: routing.sessions[6] {state=Idle}; routing.sessions[7] {state=Active}
- violated: routing.sessions[6] removed
- violated: routing.sessions[6] removed; configuration.peerings[0] removed
- inconclusive: routing.sessions[6] removed; routing.gaps added {region=us-east-1, node=us-east-1-node-2, subject=BIRD, error=timeout}
- met: routing.sessions {daemon_age=900, peer_daemon_age=900, age=600, restarts=1}
- remark: routing.sessions {daemon_age=900, peer_daemon_age=900, age=599}
- violated: routing.sessions[6] {restarts=2}
NET-ROUTE-005 on cilium:
- inconclusive: components.components[-1] {healthy=null}
- violated: components.components[-1] {healthy=false, message=''}
NET-ROUTE-006 on cilium:
- violated: federation.remotes[0] {ready=false, message=''}
- violated: federation.remotes[0] {synced=false}
- met: federation.remotes[0] {synced=null, cluster_id=null}
- violated: federation.remotes[0] {cluster_id=9}
- inconclusive: federation.remotes[0] {cached=true}
- violated: federation.remotes[0] copied {node=null, cluster_id=9}; federation.remotes[0] {cached=true}
- violated: federation.remotes[:2] removed
- violated: federation.remotes[:2] removed; federation.nodes[:9] removed; federation.remotes[-1] {connected=false}
NET-ROUTE-007 on calico:
- violated: configuration.peerings[1] {peer_ip=null}
- violated: configuration.peerings[1] copied {peer_ip=$inventory.nodes.4.internal_ip}
- violated: configuration.peerings[1] copied {peer_ip=$inventory.nodes.0.internal_ip}
- violated: configuration.peerings[1] copied {peer_ip=10.1.1.99, as_number=1}
- violated: configuration.peerings[1] copied {peer_ip=198.18.0.1}
- met: configuration.peerings[1] copied {peer_ip=198.18.0.1, as_number=1}
- inconclusive: configuration.identities[0] removed; configuration.peerings[:3] removed
NET-ROUTE-007 on cilium:
- inconclusive: federation.settings[0] {addresses=[]}
- violated: federation.settings[0] {addresses=[]}; federation.remotes {cached=true}
- met: federation.settings[0] {addresses=[10.2.1.99]}; federation.connects[0] {address=10.2.1.99}
- violated: inventory.services[1] {node_ports=[]}
- violated: inventory.services[1] removed
- met: inventory.services {kind=LoadBalancer}; federation.settings {port=2379}
NET-ROUTE-008 on calico:
- violated: forwarding.routes[protocol=bird][3] {gateways=[[10.0.1.1, eth0]], tunnel_endpoints=[]}
- inconclusive: forwarding.routes[protocol=bird][3] {gateways=[[10.0.1.1, unlisted]]}
- violated: forwarding.routes[protocol=bird][3] {gateways=[[10.0.1.1, unlisted]], tunnel_endpoints=[10.0.1.1]}
- inconclusive: forwarding.routes[protocol=bird][3] {tunnel_endpoints=[null]}
- violated: forwarding.routes[protocol=bird][3] {kind=unreachable}
- violated: forwarding.routes[protocol=bird][3] {metric=1}; forwarding.routes[protocol=bird][3] copied {kind=blackhole, metric=null}
- met: forwarding.routes[protocol=bird][3] copied {kind=blackhole, metric=33}
- violated: forwarding.routes[protocol=bird][3] {protocol=static, tunnel_endpoints=[$inventory.nodes.4.internal_ip]}
- violated: forwarding.routes[protocol=bird][4] {tunnel_endpoints=[$inventory.nodes.3.internal_ip]}; configuration.peerings {keep_next_hop=false}
- inconclusive: inventory.nodes[4] {internal_ip=null}; forwarding.routes[protocol=bird] {tunnel_endpoints=[null]}
- violated: addressing.blocks[4] removed
- violated: routing.routes removed; forwarding.routes[node=us-east-1-node-1][protocol=bird] removed
- violated: routing.routes removed; forwarding.routes[protocol=bird][:22] removed
- violated: routing.routes removed; forwarding.routes[region=us-east-1][protocol=bird] removed
- violated: routing.routes removed; forwarding.routes[protocol=bird] removed
- violated: routing.routes removed; plan.regions[2] removed; forwarding.routes[protocol=bird] removed
- met: plan.cni_settings {encryption=wireguard}; forwarding.routes[protocol=bird][3] {tunnel_endpoints=[10.0.1.1]}
NET-ROUTE-011 on calico:
- violated: forwarding.routes[prefix=172.20.0.0/16][0] {kind=blackhole}
- violated: forwarding.routes[prefix=172.20.0.0/16][0] {gateways=[[10.0.1.1, eth0]]}
- violated: forwarding.routes[prefix=172.20.0.0/16][0] {tunnel_endpoints=[$inventory.nodes.8.internal_ip]}
- inconclusive: forwarding.routes[prefix=172.20.0.0/16][0] {tunnel_endpoints=[null]}
- met: forwarding.routes[prefix=172.20.0.0/16][0] copied {prefix=172.20.0.9/32}
- violated: forwarding.routes[prefix=172.20.0.0/16][0] copied {prefix=172.20.0.9/32, tunnel_endpoints=[198.18.0.1]}
- violated: forwarding.routes[2] copied {prefix=172.20.0.0/16}
- met: forwarding.routes[0] {protocol=bird}
- violated: plan.cni_settings {services_routed=false}
NET-ROUTE-011 on cilium:
- met: forwarding.routes[0] copied {prefix=10.0.0.0/8}
- violated: forwarding.routes[1] copied {prefix=10.0.0.0/8}
- violated: forwarding.routes[0] copied {prefix=10.43.0.0/24, gateways=[[null, eth0]]}
- met: forwarding.routes[0] copied {prefix=10.43.0.0/24, kind=blackhole}
- inconclusive: forwarding.routes[0] removed
NET-ROUTE-013 on calico:
- violated: addressing.pools[:5] removed; addressing.pools[1] {nat_outgoing=true}
- violated: addressing.pools[cidr=172.20.0.0/16][0] {cidr=172.20.0.0/17}
- violated: addressing.pools[1] copied {cidr=10.1.1.0/24}
- remark: addressing.pools[1] copied {cidr=10.1.1.0/24, encapsulation=none}
- met: addressing.pools[1] copied {cidr=10.1.1.0/24, load_balancer=true}
- met: addressing.pools[1] {encapsulation_mode=cross-subnet}
- violated: addressing.pools[0] removed; addressing.pools[cidr=172.20.0.0/16] {encapsulation=ipip}
- violated: addressing.pools[0] removed; plan.cni_settings {encapsulation=none}
NET-ROUTE-014 on calico:
- met: addressing.pools[1] copied {cidr=198.18.0.0/16, nat_outgoing=true}
- advisory: addressing.pools[0] copied {cidr=198.18.0.0/16}
- met: addressing.pools[1] removed; addressing.pools[0] {nat_outgoing=false}
NET-ROUTE-014 on cilium:
- advisory: components.datapaths[0] {routing=native, not_masqueraded=[]}
- met: components.datapaths[0] {routing=native, masquerades=null}
- advisory: components.datapaths[0] {routing=native, not_masqueraded=[10.11.0.0/16]}
- inconclusive: reachability.probes[source=0] removed
- met: reachability.probes[source=0] removed; components.datapaths[0] {masquerades=false}
- met: components.datapaths[0] copied {region=abroad, routing=native}
NET-ROUTE-015 on calico:
- violated: configuration.identities[0] {accepted_tunnel_sources=[]}
- met: configuration.identities[0] {accepted_tunnel_sources=[10.1.1.10, 10.1.1.11, 10.1.1.12, 10.2.1.0/24]}
- violated: configuration.identities[0] {accepted_tunnel_sources=[10.1.1.10, 10.1.1.11, 10.2.1.0/24]}
- violated: configuration.identities[0] {accepted_tunnel_sources=[10.1.1.10, 10.1.1.11, 10.1.1.12, 10.2.1.0/24]}; plan.regions[1] {max_node_count=4}
- violated: configuration.identities[0] {node_tunnel_sources=[[us-east-1-node-1, [10.1.1.0/24]]]}
- met: configuration.identities[0] {node_tunnel_sources=[[us-east-1-node-1, [10.1.1.0/24, 10.2.1.0/24]], [deleted, [10.1.1.0/24]]]}
- inconclusive: forwarding.filter_sets[0] {name=other}
- met: inventory.nodes[0] {external_ip=198.18.0.1}; forwarding.filter_sets[0] {name=cali_v4_routes, members=[10.1.1.0/24, 10.2.1.0/24, 198.18.0.1]}
NET-ROUTE-015 on cilium:
- met: federation.nodes[1] {address=198.18.0.1}
- met: federation.nodes[3] {address=null}
- violated: federation.nodes[3:6] {address=10.3.1.9}
NET-ROUTE-016 on calico:
- violated: routing.routes[3] copied {prefix=10.1.0.0/16, learned_from=null}
- violated: routing.routes[1] copied {prefix=172.20.0.0/24}
- met: routing.routes[1] copied {prefix=172.20.0.9/32}
- violated: routing.routes[3] copied {prefix=172.20.0.9/32}
- met: routing.routes[3] copied {prefix=$plan.regions.1.pod_cidr}
- met: routing.routes[3] copied {prefix=$forwarding.routes.9.prefix, next_hop=null}
- violated: routing.routes[3] copied {prefix=$forwarding.routes.9.prefix, next_hop=10.1.1.99}
- met: routing.routes[3] {as_path=[64514, 1, 64513]}
- met: configuration.identities[1] {advertised_external_cidrs=[198.18.0.0/24]}; routing.routes[3] copied {prefix=198.18.0.1/32}
- violated: configuration.identities[1] {advertised_external_cidrs=[198.18.0.0/24]}; routing.routes[3] copied {prefix=198.18.0.0/25}
- violated: routing.routes[3] copied {prefix=198.18.0.0/24}; routing.routes[0] copied {prefix=198.18.0.0/24, protocol=kernel1}
NET-ROUTE-018 on calico:
- met: routing.routes[3] copied {best=false, as_path=[64514, 64513]}
- violated: routing.routes[3] {as_path=[]}; routing.routes[3] copied {protocol=kernel1, from_bgp=false}
- met: plan.regions {as_number=64512}; routing.routes {as_path=[]}
NET-ROUTE-019 on cilium:
- violated: federation.nodes[3] removed; federation.nodes[3] {address=null, pod_cidrs=[]}
- met: addressing.blocks[0] copied {cidr=10.10.9.0/24, pool=extra}
- met: addressing.blocks[0] copied {cidr=10.10.9.0/32}
- violated: addressing.blocks[0] copied {cidr=10.10.9.0/31}
NET-ROUTE-020 on cilium:
- inconclusive: federation.identities[1] {identities=5}
- met: federation.identities[1] {identities=5, missing=[]}
- violated: federation.identities[:2] {missing=[7], withheld_namespace=db}
- violated: federation.identities[:4] removed
