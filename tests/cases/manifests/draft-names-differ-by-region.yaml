what: The StatefulSet and its Service are named after their site, as when each cluster has its own Helm release name.
source: https://github.com/skupperproject/skupper/issues/806 (the names only; the network here is flat)
kind: draft
right: {DB-FORM-004: met, DB-FORM-007: met, DB-FORM-008: met, NET-DNS-001: met, NET-DNS-009: met}
advertised: <pod>.db-<region>.<ns>.svc.cluster.local:26257
objects:
  StatefulSet <ns>/cockroachdb: null
  Service <ns>/cockroachdb: null
  Service <ns>/db-<region>:
    spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {app: cockroachdb}, ports: [{port: 26257, protocol: TCP}]}
  StatefulSet <ns>/db-<region>:
    spec:
      replicas: 2
      serviceName: db-<region>
      selector: {matchLabels: {app: cockroachdb}}
      volumeClaimTemplates: [{metadata: {name: datadir}, spec: {resources: {requests: {storage: 50Gi}}}}]
      template:
        metadata: {labels: {app: cockroachdb}}
        spec:
          subdomain: db-<region>
          containers:
          - name: cockroachdb
            image: cockroachdb/cockroach:v25.2.0
            volumeMounts: [{name: datadir, mountPath: /cockroach/cockroach-data}]
            args: [start, '--join=db-east-0.db-east.east,db-east-1.db-east.east', '--join=db-west-0.db-west.west,db-west-1.db-west.west',
              '--join=db-north-0.db-north.north,db-north-1.db-north.north']
twin:
  only_in: {north: {advertised: '<pod>.db-east.north.svc.cluster.local:26257'}}
  right: {DB-FORM-008: violated}
