# A healthy mesh. The cases of the kinds `database` and `dns` are merge patches to it.
environment:
  name: cases
  cni: {kind: calico-bgp}
  regions:
    - {name: east, node_cidr: 10.1.1.0/24, pod_cidr: 192.168.0.0/18, service_cidr: 172.21.0.0/16, node_count: 3, as_number: 64512}
    - {name: west, node_cidr: 10.2.1.0/24, pod_cidr: 192.168.64.0/18, service_cidr: 172.22.0.0/16, node_count: 3, as_number: 64513}
    - {name: north, node_cidr: 10.3.1.0/24, pod_cidr: 192.168.128.0/18, service_cidr: 172.23.0.0/16, node_count: 3, as_number: 64514}
  database: {storage: 50Gi}

advertised: <pod>.cockroachdb.<ns>.svc.cluster.local:26257
locality: <region>

certificates:
  root: {subject: root, days: 365}
  node:
    subject: node
    days: 365
    names: [localhost, cockroachdb-public, cockroachdb-public.<ns>, cockroachdb-public.<ns>.svc.cluster.local,
            "*.cockroachdb", "*.cockroachdb.<ns>", "*.cockroachdb.<ns>.svc.cluster.local"]
files:
  node.key: {holds: node key, mode: "400", owner: 0}

objects:
  StorageClass standard:
    metadata: {annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
  Secret <ns>/cockroachdb.node:
    data: {ca.crt: ca certificate, node.crt: node certificate, node.key: node key}
  Secret <ns>/cockroachdb.client.root:
    data: {ca.crt: ca certificate, client.root.crt: root certificate, client.root.key: root key}
  RoleBinding <ns>/cockroachdb:
    roleRef: {kind: Role, name: cockroachdb}
    subjects: [{kind: ServiceAccount, name: cockroachdb, namespace: <ns>}]
  PodDisruptionBudget <ns>/cockroachdb:
    spec: {maxUnavailable: 1, selector: {matchLabels: {app: cockroachdb}}}
  Service <ns>/cockroachdb:
    spec:
      clusterIP: None
      publishNotReadyAddresses: true
      selector: {app: cockroachdb}
      ports: [{name: grpc, port: 26257, protocol: TCP}, {name: http, port: 8080, protocol: TCP}]
  StatefulSet <ns>/cockroachdb:
    spec:
      replicas: 3
      serviceName: cockroachdb
      selector: {matchLabels: {app: cockroachdb}}
      volumeClaimTemplates: [{metadata: {name: datadir}, spec: {resources: {requests: {storage: 50Gi}}}}]
      template:
        metadata: {labels: {app: cockroachdb}}
        spec:
          serviceAccountName: cockroachdb
          containers:
            - name: cockroachdb
              image: cockroachdb/cockroach:v25.2.0
              volumeMounts: [{name: datadir, mountPath: /cockroach/cockroach-data}]
              command:
                - /bin/bash
                - -ecx
                - exec /cockroach/cockroach start
                  --join cockroachdb-0.cockroachdb.east,cockroachdb-1.cockroachdb.east,cockroachdb-2.cockroachdb.east
                  --join cockroachdb-0.cockroachdb.west,cockroachdb-1.cockroachdb.west,cockroachdb-2.cockroachdb.west
                  --join cockroachdb-0.cockroachdb.north,cockroachdb-1.cockroachdb.north,cockroachdb-2.cockroachdb.north

  Deployment kube-system/coredns:
    spec:
      replicas: 2
      template:
        metadata: {labels: {k8s-app: kube-dns}}
        spec:
          containers:
            - name: coredns
              image: coredns/coredns:1.12.0
              args: [-conf, /etc/coredns/Corefile]
              volumeMounts: [{name: config-volume, mountPath: /etc/coredns}]
          volumes: [{name: config-volume, configMap: {name: coredns}}]
  Service kube-system/kube-dns:
    spec:
      clusterIP: 172.2<region#>.0.10
      selector: {k8s-app: kube-dns}
      ports: [{name: dns, port: 53, protocol: UDP}, {name: dns-tcp, port: 53, protocol: TCP}]
  ConfigMap kube-system/coredns:
    data:
      Corefile: |
        .:53 {
            kubernetes cluster.local
            forward . /etc/resolv.conf
        }
        <next>.svc.cluster.local:53 {
            forward . 172.2<next#>.0.10
        }
        <last>.svc.cluster.local:53 {
            forward . 172.2<last#>.0.10
        }
