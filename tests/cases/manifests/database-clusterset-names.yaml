what: Nodes advertise and join the names of an exported headless Service.
source: https://github.com/kubernetes/enhancements/tree/master/keps/sig-multicluster/1645-multi-cluster-services-api
kind: database
right: {DB-FORM-007: met, DB-FORM-008: met}
environment:
  regions:
    - {name: east, node_cidr: 10.1.1.0/24, pod_cidr: 192.168.0.0/18, service_cidr: 172.21.0.0/16, node_count: 3, as_number: 64512, clusterset_id: east}
    - {name: west, node_cidr: 10.2.1.0/24, pod_cidr: 192.168.64.0/18, service_cidr: 172.22.0.0/16, node_count: 3, as_number: 64513, clusterset_id: west}
    - {name: north, node_cidr: 10.3.1.0/24, pod_cidr: 192.168.128.0/18, service_cidr: 172.23.0.0/16, node_count: 3, as_number: 64514, clusterset_id: north}
  database:
    namespaces: {east: db, west: db, north: db}
advertised: <pod>.<region>.cockroachdb.db.svc.clusterset.local:26257
objects:
  StatefulSet <ns>/cockroachdb:
    spec:
      template:
        spec:
          containers:
          - {name: db, image: 'cockroachdb/cockroach:v25.2.0', args: [start, --join=cockroachdb.db.svc.clusterset.local]}
twin:
  advertised: <pod>.cockroachdb.db.svc.cluster.local:26257
  only_in:
    west: {objects: {Service <ns>/cockroachdb: {spec: {selector: {app: other}}}}}
  right: {DB-FORM-007: violated, DB-FORM-008: violated}
