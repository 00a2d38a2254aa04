what: The certificate has no wildcard. It lists every name that is advertised or joined, and the public Service.
source: https://github.com/raffaelespazzoli/openshift-modern-availability at 4ed34c5,
  charts/cockroachdb-multicluster/templates/certificate.yaml (which also omits localhost and the public Service)
kind: database
right: {SEC-TLS-004: met}
certificates:
  node:
    names: [localhost, cockroachdb-public, cockroachdb-public.<ns>, cockroachdb-public.<ns>.svc.cluster.local,
            cockroachdb-0.cockroachdb.<ns>, cockroachdb-0.cockroachdb.<ns>.svc.cluster.local,
            cockroachdb-1.cockroachdb.<ns>, cockroachdb-1.cockroachdb.<ns>.svc.cluster.local,
            cockroachdb-2.cockroachdb.<ns>, cockroachdb-2.cockroachdb.<ns>.svc.cluster.local]
twin:
  certificates:
    node:
      names: [localhost, cockroachdb-public, cockroachdb-public.<ns>, cockroachdb-public.<ns>.svc.cluster.local,
              cockroachdb-0.cockroachdb.<ns>, cockroachdb-0.cockroachdb.<ns>.svc.cluster.local]
  right: {SEC-TLS-004: violated}
variants:
  joined-by-short-names:
    certificates: &only-fqdns
      node: {names: [cockroachdb-public, '*.cockroachdb.<ns>.svc.cluster.local']}
    right: {SEC-TLS-004: violated}
  only-fqdns-are-dialled:
    certificates: *only-fqdns
    objects:
      StatefulSet <ns>/cockroachdb:
        spec: {template: {spec: {containers: [&server {name: db, image: cockroachdb/cockroach,
          args: [start, '--join=cockroachdb-0.cockroachdb.east.svc.cluster.local.:26257']}]}}}
    right: {SEC-TLS-004: met}
  short-name-advertised:
    certificates: *only-fqdns
    objects:
      StatefulSet <ns>/cockroachdb:
        spec: {template: {spec: {containers: [{<<: *server, args: [start, '--advertise-host=$(POD).cockroachdb.<ns>']}]}}}
    right: {SEC-TLS-004: violated}
