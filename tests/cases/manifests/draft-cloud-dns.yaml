what: GKE's Cloud DNS with VPC scope resolves the domain of every cluster. kube-dns still runs, without stub domains, and pods do not use it.
source: https://github.com/pingcap/docs-tidb-operator at 447e09f, en/build-multi-gcp-gke.md;
  https://cloud.google.com/kubernetes-engine/docs/concepts/about-cloud-dns. The idle kube-dns and its flags are assumed.
kind: draft
right: {NET-DNS-001: not-applicable, NET-DNS-004: not-applicable, NET-DNS-010: met, NET-DNS-013: met}
nodes: {spec: {providerID: 'gce://project/zone/node-<n>'}}
objects:
  Deployment kube-system/coredns: null
  ConfigMap kube-system/coredns: null
  ConfigMap kube-system/kube-dns: {data: {}}
  Deployment kube-system/kube-dns:
    spec:
      replicas: 2
      template:
        metadata: {labels: {k8s-app: kube-dns}}
        spec:
          volumes: [{name: config, configMap: {name: kube-dns}}]
          containers:
          - &server
            name: kubedns
            image: kube-dns
            args: [--domain=<region>.example., --config-dir=/config]
            volumeMounts: [{name: config, mountPath: /config}]
twin:  # the VPC cannot resolve a zone that the cluster serves itself
  objects:
    Deployment kube-system/kube-dns:
      spec: {template: {spec: {containers: [{<<: *server, args: [--domain=cluster.local., --config-dir=/config]}]}}}
  right: {NET-DNS-001: violated}
variants:
  scaled-to-zero:
    objects: {Deployment kube-system/kube-dns: {spec: {replicas: 0}}}
    right: {NET-DNS-004: not-applicable, NET-DNS-014: not-applicable, NET-DNS-010: met}
  not-on-google-cloud:
    nodes: null
    right: {NET-DNS-001: violated}
  stub-domains:
    objects:
      ConfigMap kube-system/kube-dns:
        data: {stubDomains: '{"<next>.example": ["172.2<next#>.0.10"], "<last>.example": ["172.2<last#>.0.10"]}'}
    right: {NET-DNS-001: met}
