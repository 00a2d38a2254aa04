what: The database pod has a second interface (Multus), to which these policies do not apply.
source: https://github.com/k8snetworkplumbingwg/multi-networkpolicy
recording: real-calico
right: {NET-POL-011: violated or inconclusive}
objects:
  Pod <ns>/cockroachdb-0:
    metadata:
      annotations: {k8s.v1.cni.cncf.io/networks: storage, k8s.v1.cni.cncf.io/network-status: '[{"name":"k8s-pod-network","default":true},{"name":"storage","interface":"net1","ips":["10.50.0.7"]}]'}
