what: The nodes of all clusters are in one subnet, with distinct addresses, as with kind or on one VLAN.
source: https://github.com/roclancy/cluster-mesh-oss at 2f96f18; https://github.com/DCSyd/rke2-cilium-clustermesh at 37df795
kind: draft
right: {init: exit 0}
nodes: {status: {addresses: [{type: InternalIP, address: 172.18.0.1<n><region#>}]}}
variants:
  equal-addresses:
    nodes: {status: {addresses: [{type: InternalIP, address: 172.18.0.1<n>}]}}
    right: {init: exit 11}
  own-subnets:
    nodes: null
    right: {init: exit 0}
  consecutive-addresses:
    nodes: {status: {addresses: [{type: InternalIP, address: 172.18.0.1<region#><n>}]}}
    right: {init: exit 0}
  a-subnet-per-zone:
    nodes: {status: {addresses: [{type: InternalIP, address: 10.0.1<n><region#>.7}]}}
    right: {init: exit 0}
  only-two-share:
    only_in: {north: {nodes: {status: {addresses: [{type: InternalIP, address: 172.18.9.1<n>}]}}}}
    right: {init: exit 0}
