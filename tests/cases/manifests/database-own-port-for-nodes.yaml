what: Both operators serve SQL at 26257 and the other nodes at 26258.
source: https://github.com/cockroachdb/cockroach-operator at f019f0eb, pkg/resource/testdata/TestStatefulSetBuilder/default_secure.golden
environment:
  database:
    ports: {sql: 26257, rpc: 26258, http: 8080}
kind: database
right: {DB-FORM-007: met, DB-FORM-008: met}
advertised: <pod>.cockroachdb.<ns>.svc.cluster.local:26258
objects:
  StatefulSet <ns>/cockroachdb:
    spec:
      template:
        spec:
          containers:
          - name: db
            image: cockroachdb/cockroach:v25.2.0
            command: [/cockroach/cockroach, start, '--sql-addr=:26257', '--listen-addr=:26258', '--join=cockroachdb-0.cockroachdb.east:26258,cockroachdb-1.cockroachdb.east:26258,cockroachdb-2.cockroachdb.east:26258,cockroachdb-0.cockroachdb.west:26258,cockroachdb-1.cockroachdb.west:26258,cockroachdb-2.cockroachdb.west:26258,cockroachdb-0.cockroachdb.north:26258,cockroachdb-1.cockroachdb.north:26258,cockroachdb-2.cockroachdb.north:26258']
twin:
  environment: {database: {ports: null}}
  right: {DB-FORM-007: violated, DB-FORM-008: violated}
