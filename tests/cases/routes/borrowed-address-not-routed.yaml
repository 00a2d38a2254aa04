what: A pod on node 2 has an address from the block of node 1, and no node has its /32.
source: https://github.com/projectcalico/calico/issues/3246, https://github.com/projectcalico/calico/issues/2612
right: {NET-ROUTE-008: violated}
pod addresses: {us-east-2/cockroachdb-0: 192.168.126.40}
twin:
  ip route: {us-*-1-node-*: 192.168.126.40/32 via 10.1.1.11 dev tunl0 proto bird onlink}
  right: {NET-ROUTE-008: met}
