what: A LoadBalancer pool lies in the pod CIDR of another cluster.
right: {NET-ADDR-005: violated}
calico:
- kind: IPPool
  only_in: [us-east-1]
  metadata: {name: balancers}
  spec: {cidr: 192.168.100.0/24, allowedUses: [LoadBalancer]}
