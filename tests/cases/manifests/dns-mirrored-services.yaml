what: A controller mirrors remote headless Services into a local namespace, and `rewrite` maps remote names to the mirrors.
source: https://github.com/utilitywarehouse/semaphore-service-mirror at 4ec8703 (July 2026)
kind: dns
right: {NET-DNS-001: inconclusive, NET-DNS-002: &unviolated met or inconclusive or not-applicable, NET-DNS-004: met,
  NET-DNS-005: *unviolated, NET-DNS-011: *unviolated, NET-DNS-014: *unviolated, NET-DNS-016: *unviolated}
objects:
  Service mirrors/<next>-cockroachdb: &mirror {spec: {clusterIP: None, ports: [{port: 26257, protocol: TCP}]}}
  Service mirrors/<last>-cockroachdb: *mirror
  ConfigMap kube-system/coredns:
    data:
      Corefile: |
        .:53 {
            kubernetes cluster.local
            forward . /etc/resolv.conf
        }
        <next>.svc.cluster.local <last>.svc.cluster.local {
            rewrite name regex ^([^.]+\.)?([^.]+)\.([^.]+)\.svc\.cluster\.local {1}{3}-{2}.mirrors.svc.cluster.local answer auto
            kubernetes cluster.local
        }
twin:
  objects:
    ConfigMap kube-system/coredns:
      data:
        Corefile: |
          .:53 {
              kubernetes cluster.local
              forward . /etc/resolv.conf
          }
  right: {NET-DNS-001: violated}
variants:
  only-the-database:
    objects:
      ConfigMap kube-system/coredns:
        data:
          Corefile: |
            .:53 {
                rewrite name suffix cockroachdb.<next>.svc.cluster.local <next>-cockroachdb.mirrors.svc.cluster.local answer auto
                rewrite name suffix cockroachdb.<last>.svc.cluster.local <last>-cockroachdb.mirrors.svc.cluster.local answer auto
                kubernetes cluster.local
            }
    right: {NET-DNS-001: inconclusive}
  rule-for-other-names:
    objects:
      ConfigMap kube-system/coredns:
        data:
          Corefile: |
            .:53 {
                rewrite name suffix example.net svc.cluster.local answer auto
                kubernetes cluster.local
            }
    right: {NET-DNS-001: violated}
