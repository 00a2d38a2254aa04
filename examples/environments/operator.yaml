# yaml-language-server: $schema=../docs/reference/environment.schema.json
# The CockroachDB operator in regional GKE clusters, with one namespace name and a DNS domain per cluster, as in
# https://www.cockroachlabs.com/docs/v26.2/deploy-cockroachdb-with-cockroachdb-operator
# The guide's example has two regions; surviving the loss of one takes three. On EKS, take the networks from eks.yaml.
# Replace the contexts and CIDRs with yours. This file has not been run against the operator: see docs/reference/support.md.

name: operator
cni: {kind: native}

underlay:
  cloud: gcp            # one global VPC, without peerings
  path_mtu: 1460        # the MTU of the VPC
  open_ports: []        # no SSH, and the API servers do not run on the nodes
  # probe_traffic: false  # if the firewall allows only the database's ports between the clusters

# name is the region tier of the pods' locality: by default the cloud provider, then the Nodes' region.
# cluster_domain is `domain` in the chart's cockroachdb.crdbCluster.regions.
regions:
  - name: gcp-us-east1
    context: gke_my-project_us-east1_cockroachdb
    cluster_domain: cluster.gke.gcp-us-east1
    node_cidr: 10.142.0.0/20
    pod_cidr: 10.8.0.0/14
    service_cidr: 10.12.0.0/20
    node_count: 3

  - name: gcp-us-west1
    context: gke_my-project_us-west1_cockroachdb
    cluster_domain: cluster.gke.gcp-us-west1
    node_cidr: 10.138.0.0/20
    pod_cidr: 10.16.0.0/14
    service_cidr: 10.20.0.0/20
    node_count: 3

  - name: gcp-us-central1
    context: gke_my-project_us-central1_cockroachdb
    cluster_domain: cluster.gke.gcp-us-central1
    node_cidr: 10.128.0.0/20
    pod_cidr: 10.24.0.0/14
    service_cidr: 10.28.0.0/20
    node_count: 3

# For a Helm release named cockroachdb. The TLS Secrets are discovered.
database:
  namespaces:
    gcp-us-east1: cockroach-ns
    gcp-us-west1: cockroach-ns
    gcp-us-central1: cockroach-ns
  operator: cockroach-operator  # its Deployment, which is paused during a pod outage
  ports: {sql: 26257, rpc: 26258, http: 8080}
  replicas: 3
  # cpu: 2       # the requests in your values file
  # memory: 8Gi
  access:
    user: root
    ca_file: ~/.meshproof/certs/ca.crt
    certificate: ~/.meshproof/certs/client.root.crt
    key: ~/.meshproof/certs/client.root.key

# The guide installs no network policy, and a run fails until you add one. `meshproof init` fits this section to yours.
policy:
  roles:
    database: app=cockroachdb
    client: app=cockroachdb-client
  region_label: ""
  ingress_only: true
  allow:
    - {from: database, to: database, ports: [26257, 26258, 8080]}
    - {from: client, to: database, ports: [26257, 8080]}
