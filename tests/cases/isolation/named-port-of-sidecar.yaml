what: A rule opens the port named `metrics` to everyone. The database pod has it in a sidecar (an init container that keeps
  running).
source: https://github.com/projectcalico/calico/blob/v3.31.3/libcalico-go/lib/backend/k8s/conversion/workload_endpoint_default.go
  (since 3.30)
recording: real-calico
right: {NET-POL-011: violated}
objects:
  NetworkPolicy <ns>/x:
    apiVersion: networking.k8s.io/v1
    spec:
      podSelector: {}
      ingress:
      - ports:
        - {port: metrics}
  Pod <ns>/cockroachdb-0:
    spec:
      initContainers:
      - name: logs
        restartPolicy: Always
        ports:
        - {name: metrics, containerPort: 2020}
twin:
  objects:
    Pod <ns>/cockroachdb-0:
      spec:
        initContainers: []
  right: {NET-POL-011: met}
