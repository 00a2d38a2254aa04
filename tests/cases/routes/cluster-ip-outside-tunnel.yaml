what: The /32 of one remote ClusterIP bypasses the tunnel for one of its next hops.
source: https://github.com/projectcalico/calico/issues/4462
right: {NET-ROUTE-011: violated}
ip route:
  us-east-1-*: "172.21.0.10/32 proto bird\n\tnexthop via 10.1.1.10 dev tunl0 onlink\n\tnexthop via 10.1.1.11 dev eth0\n"
twin:
  ip route:
    us-east-1-*: "172.21.0.10/32 proto bird\n\tnexthop via 10.1.1.10 dev tunl0 onlink\n\tnexthop via 10.1.1.11 dev tunl0 onlink\n"
  right: {NET-ROUTE-011: met}
