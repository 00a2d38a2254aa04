about: The cloud's own pod network, with neither Calico nor Cilium.
source: https://www.cockroachlabs.com/docs/v26.2/orchestrate-cockroachdb-with-kubernetes-multi-cluster
version: docs v26.2
kind: environment
right:
  file: [accepted]
file: |
  name: trial
  cni: {kind: native}
  regions:
    - {name: north, node_count: 3, service_cidr: 172.21.0.0/16, node_cidr: 10.1.0.0/24, pod_cidr: 10.101.0.0/16}
    - {name: south, node_count: 3, service_cidr: 172.22.0.0/16, node_cidr: 10.2.0.0/24, pod_cidr: 10.102.0.0/16}
