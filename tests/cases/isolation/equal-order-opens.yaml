what: 'Equal `order` in Calico 3.31: `default.zone-guard` sorts before `NAMESPACE/default.deny-rest`, so the Allow decides.'
source: https://github.com/projectcalico/calico/blob/v3.31.3/felix/calc/policy_sorter.go (PolKVLess), libcalico-go/lib/backend/syncersv1/updateprocessors/networkpolicyprocessor.go
recording: real-calico
right: {NET-POL-011: inconclusive}
objects:
  GlobalNetworkPolicy zone-guard:
    apiVersion: projectcalico.org/v3
    spec:
      order: 1000
      selector: app == "cockroachdb"
      ingress:
      - action: Allow
        source: {namespaceSelector: projectcalico.org/name == "default"}
  NetworkPolicy <ns>/deny-rest:
    apiVersion: projectcalico.org/v3
    spec:
      order: 1000
      selector: all()
      ingress:
      - {action: Deny}
twin:
  objects:
    NetworkPolicy <ns>/deny-rest:
      spec: {order: 999}
  right: {NET-POL-011: met}
