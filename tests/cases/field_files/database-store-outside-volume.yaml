what: A bound claim proves nothing if the store is not on it.
kind: database
right: {DB-FORM-016: violated}
objects:
  StatefulSet <ns>/cockroachdb:
    spec:
      template:
        spec:
          containers:
            - name: cockroachdb
              image: cockroachdb/cockroach:v25.2.0
              volumeMounts: [{name: datadir, mountPath: /data}]
              args: [start, --store=/mnt/data]
twin:
  right: {DB-FORM-016: inconclusive}
  objects:
    StatefulSet <ns>/cockroachdb:
      spec:
        template:
          spec:
            containers:
              - name: cockroachdb
                image: cockroachdb/cockroach:v25.2.0
                volumeMounts: [{name: datadir, mountPath: /data}]
                args: [start]
