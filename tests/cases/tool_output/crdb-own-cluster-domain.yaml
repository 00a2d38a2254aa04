about: Each cluster has a DNS domain of its own. A new key in the environment file may be needed to say so.
source: https://www.cockroachlabs.com/docs/v26.2/deploy-cockroachdb-with-cockroachdb-operator
version: docs v26.2
regions: {us-east-1: {cluster_domain: cluster.east}}
kind: database
right:
  DB-FORM-008: [met, inconclusive, not-applicable]
rows:
  gossip_nodes:
  - {node_id: 1, advertise_address: 'cockroachdb-0.cockroachdb.us-east-1.svc.cluster.east:26257', locality: region=us-east-1, build_tag: v26.2.0,
    started_at: null}
  kv_node_liveness:
  - {node_id: 1, live: true, membership: active}
