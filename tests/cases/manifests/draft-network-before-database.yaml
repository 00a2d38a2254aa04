what: Each cluster has its own domain and forwards those of the others. No database is installed, and no namespace is named after a region.
source: https://github.com/kluevandrew/calico-bgp-kind at 4ec3d34
kind: draft
right: {NET-DNS-001: met}
environment: {database: {namespaces: {east: shop, west: mail, north: wiki}}}  # only names the namespace that exists
objects:
  StatefulSet <ns>/cockroachdb: null
  Service <ns>/cockroachdb: null
  ConfigMap kube-system/coredns:
    data:
      Corefile: |
        .:53 {
            kubernetes <region>.cluster.local
            forward . /etc/resolv.conf
        }
        <next>.cluster.local:53 {
            forward . 172.2<next#>.0.10
        }
        <last>.cluster.local:53 {
            forward . 172.2<last#>.0.10
        }
variants:
  nothing-forwarded-by-one:
    only_in:
      north:
        objects:
          ConfigMap kube-system/coredns: {data: {Corefile: ".:53 {\n kubernetes north.cluster.local\n}\n"}}
    right: {NET-DNS-001: violated}
  namespaces-named-after-regions:
    environment: {database: {namespaces: null}}
    right: {NET-DNS-001: met}
  one-namespace-forwarded:
    environment: {database: {namespaces: {west: shop, north: shop}}}
    objects: &only-shop
      ConfigMap kube-system/coredns:
        data:
          Corefile: |
            .:53 {
                kubernetes <region>.cluster.local
            }
            shop.svc.<next>.cluster.local:53 {
                forward . 172.2<next#>.0.10
            }
            shop.svc.<last>.cluster.local:53 {
                forward . 172.2<last#>.0.10
            }
    right: {NET-DNS-001: met, NET-DNS-002: met, NET-DNS-005: met, NET-DNS-010: met}
  forwarded-namespace-is-missing:
    objects: *only-shop
    right: {NET-DNS-001: violated}
