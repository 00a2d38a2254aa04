what: The chart without a persistent volume keeps the store in an emptyDir. Every recreated pod has lost its replicas.
source: https://github.com/cockroachdb/helm-charts at a26cc90 (chart 21.0.1), storage.persistentVolume.enabled
kind: database
right: {DB-FORM-004: violated}
objects:
  StatefulSet <ns>/cockroachdb:
    spec:
      volumeClaimTemplates: []
      template: {spec: {volumes: [{name: datadir, emptyDir: {}}]}}
twin:
  objects:
    StatefulSet <ns>/cockroachdb:
      spec:
        volumeClaimTemplates: [{metadata: {name: datadir}, spec: {resources: {requests: {storage: 50Gi}}}}]
        template: {spec: {volumes: [{name: scratch, emptyDir: {}}]}}
  right: {DB-FORM-004: met}
variants:
  in-memory:
    objects:
      StatefulSet <ns>/cockroachdb:
        spec: {template: {spec: {containers: [{name: cockroachdb, image: 'cockroach:v1', args: [start, '--store=type=mem,size=1GiB']}]}}}
    right: {DB-FORM-004: violated}
