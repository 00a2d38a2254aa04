# Cloud facts for two AWS regions with two nodes each. See docs/guides/cloud-facts.md.

networks:
  - {region: us-east-1, cidr: 10.0.0.0/16, subnets: [10.0.1.0/24]}
  - {region: us-east-2, cidr: 10.1.0.0/16, subnets: [10.1.1.0/24]}

route_tables:
  - region: us-east-1
    name: rtb-0e1
    subnets: [10.0.1.0/24]
    routes:
      - {destination: 10.0.0.0/16, target: local}
      - {destination: 10.1.0.0/16, target: peering, via: pcx-0a1}
      - {destination: 0.0.0.0/0, target: internet, via: igw-0e1}
  - region: us-east-2
    name: rtb-0e2
    subnets: [10.1.1.0/24]
    routes:
      - {destination: 10.1.0.0/16, target: local}
      - {destination: 10.0.0.0/16, target: peering, via: pcx-0a1}
      - {destination: 0.0.0.0/0, target: internet, via: igw-0e2}

peerings:  # one item for each end
  - {region: us-east-1, name: pcx-0a1, peer_region: us-east-2, peer_network: 10.1.0.0/16, active: true, state: active}
  - {region: us-east-2, name: pcx-0a1, peer_region: us-east-1, peer_network: 10.0.0.0/16, active: true, state: active}

gateways:
  - {region: us-east-1, name: igw-0e1, network_attached: true}
  - {region: us-east-2, name: igw-0e2, network_attached: true}

security_groups:
  - region: us-east-1
    name: mesh-nodes
    rules: &rules
      - {name: ssh, allow: true, protocol: tcp, ports: 22, sources: [198.51.100.20/32]}
      - {name: api, allow: true, protocol: tcp, ports: 6443, sources: [198.51.100.20/32, 10.0.1.0/24, 10.1.1.0/24]}
      - {name: node ports, allow: true, protocol: tcp, ports: 30000-32767, sources: [198.51.100.20/32]}
      - {name: kubelet, allow: true, protocol: tcp, ports: 10250, sources: [10.0.1.0/24, 10.1.1.0/24]}
      - {name: etcd, allow: true, protocol: tcp, ports: 2379-2380, sources: [10.0.1.0/24, 10.1.1.0/24]}
      - {name: typha, allow: true, protocol: tcp, ports: 5473, sources: [10.0.1.0/24, 10.1.1.0/24]}
      - {name: bgp, allow: true, protocol: tcp, ports: 179, sources: [10.0.1.0/24, 10.1.1.0/24]}
      - {name: vxlan, allow: true, protocol: udp, ports: 4789, sources: [10.0.1.0/24, 10.1.1.0/24]}
      - {name: ping, allow: true, protocol: icmp, icmp: [8, 0], sources: [10.0.1.0/24, 10.1.1.0/24]}
      - {name: too large, allow: true, protocol: icmp, icmp: [3, 4], sources: [10.0.1.0/24, 10.1.1.0/24]}
  - {region: us-east-2, name: mesh-nodes, rules: *rules}

instances:
  - {region: us-east-1, node: node-1, address: 10.0.1.10, public_address: 203.0.113.10, ip_forwarding: true, groups: [mesh-nodes]}
  - {region: us-east-1, node: node-2, address: 10.0.1.11, public_address: 203.0.113.11, ip_forwarding: true, groups: [mesh-nodes]}
  - {region: us-east-2, node: node-1, address: 10.1.1.10, public_address: 203.0.113.20, ip_forwarding: true, groups: [mesh-nodes]}
  - {region: us-east-2, node: node-2, address: 10.1.1.11, public_address: 203.0.113.21, ip_forwarding: true, groups: [mesh-nodes]}
