about: The vendor's operator gives pods a random suffix, and nodes talk on 26258. A new key in the environment file may be needed to
  say so.
source: https://github.com/cockroachdb/cockroach/issues/102415; https://www.cockroachlabs.com/docs/v26.2/deploy-cockroachdb-with-cockroachdb-operator
version: v22.2.7; docs v26.2
ports: [26257, 8080, 26258]
kind: database
right:
  DB-FORM-008: [met, inconclusive, not-applicable]
rows:
  gossip_nodes:
  - {node_id: 1, advertise_address: 'cockroachdb-x7k2p.cockroachdb.us-east-1.svc.cluster.local:26258', locality: region=us-east-1, build_tag: v26.2.0,
    started_at: null}
  kv_node_liveness:
  - {node_id: 1, live: true, membership: active}
