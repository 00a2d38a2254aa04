what: With several next hops BIRD installs the route to a remote service CIDR without tunl0, although the pool has ipipMode
  Always.
source: https://github.com/projectcalico/calico/issues/4462
right: {NET-ROUTE-011: violated}
ip route:
  us-east-1-*: "172.21.0.0/16 proto bird\n\tnexthop via 10.1.1.10 dev eth0 weight 1\n\tnexthop via 10.1.1.11 dev eth0 weight\
    \ 1\n"
twin:
  ip route: {us-east-1-*: 172.21.0.0/16 via 10.1.1.11 dev tunl0 proto bird onlink}
  right: {NET-ROUTE-011: met}
