what: All clusters have the same pool for LoadBalancer addresses. No pod gets an address from it.
source: https://github.com/projectcalico/calico/issues/12767
right: {NET-ADDR-005: met, NET-ADDR-006: met, NET-ADDR-010: met, NET-ROUTE-008: met, NET-ROUTE-013: met,
  NET-ROUTE-014: met}
calico:
- kind: IPPool
  metadata: {name: balancers}
  spec:
    cidr: 10.20.40.0/24
    allowedUses: [LoadBalancer]
    assignmentMode: Manual
    blockSize: 28
- kind: IPAMBlock
  spec: {cidr: 10.20.40.0/28, affinity: "virtual:load-balancer", allocations: [0]}
- kind: BlockAffinity
  spec: {cidr: 10.20.40.0/28, node: load-balancer, type: virtual, state: confirmed}
twin:
  calico:
  - kind: IPPool
    metadata: {name: balancers}
    spec:
      cidr: 10.20.40.0/24
      allowedUses: [Workload, Tunnel]
      assignmentMode: Manual
      blockSize: 26
  right: {NET-ADDR-005: violated}
