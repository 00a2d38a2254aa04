NET-ADDR-001 on calico:
- met: networks.networks {secondary_cidrs=[100.64.0.0/16]}
- met: networks.networks[0] {secondary_cidrs=[10.0.1.0/24]}
- violated: networks.networks[0] {secondary_cidrs=[10.1.1.0/24]}
- violated: networks.networks[:2] {cidr=100.64.0.0/16}
NET-ADDR-002 on calico:
- violated: networks.networks[0] {subnets=[]}
- violated: networks.networks[0] {subnets=[10.0.1.0/24, 10.9.0.0/24]}
- remark: networks.networks[0] {subnets=[10.0.1.0/24, 10.0.9.0/24]}
- met: networks.networks[0] copied {}; networks.networks[0] {subnets=[10.0.9.0/24]}
NET-ADDR-005 on calico:
- violated: addressing.pools[1] {disabled=false, load_balancer=true}
- met: addressing.pools[1] {load_balancer=true}
- met: addressing.pools[0] copied {load_balancer=true}
- met: addressing.pools[0] copied {load_balancer=true, cidr=10.1.1.0/28}
- violated: addressing.pools[0] copied {cidr=10.0.1.0/28}
- met: addressing.pools[0] copied {region=unplanned}
- violated: plan.regions[1] {node_cidrs=[10.0.1.0/24], service_cidr=172.20.0.0/16}
- violated: plan.cni_settings {encapsulation=none}; plan.regions[0] {pod_cidrs=[10.0.1.0/24]}
- violated: plan.cni_settings {encapsulation=none}; plan.regions[0] {block_size=32, pod_cidrs=[10.0.1.0/24], service_cidr=10.2.1.0/24}
NET-ADDR-006 on calico:
- violated: addressing.blocks[0] {cidr=198.18.0.0/26, node=null}
- violated: addressing.blocks[0] {cidr=172.20.0.0/26}
- violated: inventory.pods[1] {ip=198.18.0.1}
- violated: inventory.pods[1] {ip=10.1.1.99}
- met: inventory.pods[region=us-east-1] removed; inventory.other_pods added {region=us-east-1, node=a, addresses=[$addressing.blocks.0.cidr.9]}
NET-ADDR-007 on calico:
- met: inventory.services[name=kube-dns] {name=coredns}
- violated: inventory.services[name=kube-dns][0] {name=coredns, namespace=other}
- violated: inventory.services[1] copied {name=other}; inventory.services[1] {cluster_ip=172.20.0.99}
NET-ADDR-008 on calico:
- violated: inventory.nodes[0] {internal_ip=null}
- met: inventory.nodes[0] copied {name=successor}
- violated: inventory.nodes[3] {internal_ip=$inventory.nodes.0.internal_ip}
NET-ADDR-013 on calico:
- violated: inventory.nodes[0] copied {name=extra}
- met: inventory.nodes[0] copied {name=extra, leaving=true}
- remark: plan.regions[0] {max_node_count=null}; inventory.nodes[0] copied {name=extra}
- remark: plan.regions[0] {max_node_count=null}; inventory.nodes[0] removed
- met: plan.regions[0] {max_node_count=4}; inventory.nodes[0] copied {name=extra}
- violated: plan.regions[0] {max_node_count=5}; inventory.nodes[0] removed
- violated: inventory.nodes[0] {ready=false, needed_because=is a route reflector}
