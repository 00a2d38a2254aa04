what: After quorum is lost, the first pod waits for quorum to become Ready, and the others wait for the first pod.
source: https://github.com/cockroachdb/cockroach-operator/issues/262; https://github.com/cockroachdb/cockroach-operator/issues/470
kind: remarks
right: {OrderedReady: present}
objects:
  StatefulSet <ns>/cockroachdb:
    spec:
      podManagementPolicy: OrderedReady
      template:
        spec:
          containers:
          - name: cockroachdb
            image: cockroachdb/cockroach:v25.2.0
            args: [start, '--join=cockroachdb.east,cockroachdb.west,cockroachdb.north']
            volumeMounts: [{name: datadir, mountPath: /cockroach/cockroach-data}]
            readinessProbe: {httpGet: {path: '/health?ready=1', port: 8080, scheme: HTTPS}}
twin:
  objects:
    StatefulSet <ns>/cockroachdb: {spec: {podManagementPolicy: Parallel}}
  right: {OrderedReady: absent}
variants:
  by-default:
    objects: {StatefulSet <ns>/cockroachdb: {spec: {podManagementPolicy: null}}}
    right: {OrderedReady: present}
  ready-without-quorum:
    objects:
      StatefulSet <ns>/cockroachdb:
        spec: {template: {spec: {containers: [{name: cockroachdb, image: 'cockroach:v1', readinessProbe: {httpGet: {path: /health}}}]}}}
    right: {OrderedReady: absent}
  liveness-probe-needs-quorum:
    objects:
      StatefulSet <ns>/cockroachdb:
        spec:
          template:
            spec:
              containers:
              - {name: cockroachdb, image: 'cockroach:v1', livenessProbe: {httpGet: {path: '/health?ready=1'}, timeoutSeconds: 10}}
    right: {liveness probe: present}
