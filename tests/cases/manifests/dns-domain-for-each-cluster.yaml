what: 'The vendor''s present recipe: one namespace name everywhere, a domain for each cluster, and `rewrite`.'
source: https://github.com/cockroachdb/helm-charts at a26cc90 (chart 21.0.1), examples/cockroachdb-operator/multi-region-values.yaml
  and tests/e2e/coredns/coredns.go
kind: dns
right: {NET-DNS-001: met, NET-DNS-005: met}
environment:
  regions:
  - {name: east, node_cidr: 10.1.1.0/24, pod_cidr: 192.168.0.0/18, service_cidr: 172.21.0.0/16, node_count: 3, as_number: 64512, cluster_domain: east.mesh}
  - {name: west, node_cidr: 10.2.1.0/24, pod_cidr: 192.168.64.0/18, service_cidr: 172.22.0.0/16, node_count: 3, as_number: 64513, cluster_domain: west.mesh}
  - {name: north, node_cidr: 10.3.1.0/24, pod_cidr: 192.168.128.0/18, service_cidr: 172.23.0.0/16, node_count: 3, as_number: 64514, cluster_domain: north.mesh}
  database:
    namespaces: {east: sql, west: sql, north: sql}
objects:
  ConfigMap kube-system/coredns:
    data:
      Corefile: |
        .:53 {
            rewrite name suffix .<region>.mesh. .cluster.local. answer auto
            kubernetes cluster.local <region>.mesh
            forward . /etc/resolv.conf
        }
        <next>.mesh:53 {
            forward . 172.2<next#>.0.10
        }
        <last>.mesh:53 {
            forward . 172.2<last#>.0.10
        }
