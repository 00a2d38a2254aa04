what: An SRV name in the join list is that of the HTTP port.
source: https://github.com/cockroachdb/cockroach/pull/45815
kind: database
right: {DB-FORM-007: violated}
objects:
  StatefulSet <ns>/cockroachdb:
    spec:
      template:
        spec:
          containers:
          - name: db
            image: cockroachdb/cockroach:v25.2.0
            command: [/cockroach/cockroach, start, --experimental-dns-srv, '--join=_http._tcp.cockroachdb.east,_grpc._tcp.cockroachdb.west:1,_grpc._tcp.cockroachdb.north']
