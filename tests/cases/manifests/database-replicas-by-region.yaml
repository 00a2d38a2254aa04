what: One region has fewer nodes than the others.
source: https://github.com/cockroachdb/helm-charts, `regions[].nodes` of a CrdbCluster
kind: database
right: {DB-FORM-001: met, DB-FORM-004: met, DB-FORM-017: met}
environment:
  database: {replicas_by_region: {west: 2}}
only_in:
  west:
    objects:
      StatefulSet <ns>/cockroachdb: {spec: {replicas: 2}}
twin:
  only_in: null
  right: {DB-FORM-001: violated, DB-FORM-004: violated}
