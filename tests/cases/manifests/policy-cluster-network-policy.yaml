what: Under Cilium, the Admin tier precedes a deny rule, and the Baseline tier applies to pods that nothing isolates.
source: Cilium's pkg/k8s/cluster_network_policy.go at 0609eefd; ClusterNetworkPolicy v1alpha2
kind: policy
engine: cilium
right:
  east/shop/backup -> east/db/sql 22: allow
  west/shop/backup -> east/db/sql 22: deny  # `pods` matches in the local cluster
  east/shop/web -> east/db/sql 26257: allow
  east/shop/web -> east/db/cache 6379: deny
  west/shop/web -> east/db/cache 6379: deny  # `namespaces` matches in every cluster
  east/db/cache -> east/shop/web 80: allow
manifest: |
  apiVersion: policy.networking.k8s.io/v1alpha2
  kind: ClusterNetworkPolicy
  metadata: {name: backup}
  spec:
    tier: Admin
    priority: 1
    subject: {namespaces: {}}
    ingress: [{action: Accept, from: [{pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: backup}}}}]}]
  ---
  apiVersion: policy.networking.k8s.io/v1alpha2
  kind: ClusterNetworkPolicy
  metadata: {name: default-deny}
  spec:
    tier: Baseline
    priority: 1
    subject: {namespaces: {matchLabels: {kubernetes.io/metadata.name: db}}}
    ingress: [{action: Deny, from: [{namespaces: {}}]}]
  ---
  apiVersion: cilium.io/v2
  kind: CiliumNetworkPolicy
  metadata: {name: sql, namespace: db}
  spec:
    endpointSelector: {matchLabels: {app: sql}}
    ingress: [{fromEntities: [all]}]
    ingressDeny: [{fromEntities: [all], toPorts: [{ports: [{port: '22', protocol: TCP}]}]}]
