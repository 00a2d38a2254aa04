what: 'Equal `order` in Calico 3.31: `default.deny-rest` sorts before `NAMESPACE/knp.default.allow-monitoring`, so the Deny
  decides.'
source: https://github.com/projectcalico/calico/blob/v3.31.3/felix/calc/policy_sorter.go (PolKVLess)
recording: real-calico
right: {NET-POL-011: inconclusive}
objects:
  GlobalNetworkPolicy deny-rest:
    apiVersion: projectcalico.org/v3
    spec:
      order: 1000
      selector: app == "cockroachdb"
      ingress:
      - {action: Deny}
  NetworkPolicy <ns>/allow-monitoring:
    apiVersion: networking.k8s.io/v1
    spec:
      podSelector: {}
      ingress:
      - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: default}
twin:
  objects:
    GlobalNetworkPolicy deny-rest:
      spec: {order: 1001}
  right: {NET-POL-011: violated}
