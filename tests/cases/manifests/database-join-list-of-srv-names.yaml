what: The join list has the SRV names of the headless Services. The port of an entry is ignored. The twin lacks the flag.
source: https://github.com/cockroachdb/cockroach/pull/45815, https://github.com/cockroachdb/cockroach/pull/49077
kind: database
right: {DB-FORM-007: met}
objects:
  StatefulSet <ns>/cockroachdb:
    spec:
      template:
        spec:
          containers:
          - name: db
            image: cockroachdb/cockroach:v25.2.0
            command: [/cockroach/cockroach, start, --experimental-dns-srv, '--join=_grpc._tcp.cockroachdb.east,_grpc._tcp.cockroachdb.west:1,_grpc._tcp.cockroachdb.north']
twin:
  objects:
    StatefulSet <ns>/cockroachdb:
      spec:
        template:
          spec:
            containers:
            - name: db
              image: cockroachdb/cockroach:v25.2.0
              command: [/cockroach/cockroach, start, '--join=_grpc._tcp.cockroachdb.east,_grpc._tcp.cockroachdb.west:1,_grpc._tcp.cockroachdb.north']
  right: {DB-FORM-007: violated}
