what: Native routing with Calico as the policy engine. A GlobalNetworkPolicy opens every port to the namespace `default`.
source: https://docs.tigera.io/calico/latest/getting-started/kubernetes/managed-public-cloud/eks
extends: networkpolicies.yaml
# The policy also isolates the test pods, so a drop on the way to them is no evidence about the egress of the database.
right: {NET-POL-011: violated, NET-POL-013: inconclusive, egress: met}
objects:
  GlobalNetworkPolicy x:
    apiVersion: projectcalico.org/v3
    spec:
      order: 10
      selector: all()
      ingress:
      - action: Allow
        source: {namespaceSelector: kubernetes.io/metadata.name == "default"}
twin:
  objects: {GlobalNetworkPolicy x: null}
  right: {NET-POL-011: met}
variants:
  only-the-database:
    objects: {GlobalNetworkPolicy x: {spec: {selector: app == "cockroachdb"}}}
    right: {NET-POL-011: violated, NET-POL-013: met}
