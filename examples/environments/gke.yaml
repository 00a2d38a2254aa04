# yaml-language-server: $schema=../docs/reference/environment.schema.json
# A StatefulSet in each of three zonal GKE clusters, with kube-dns and stubDomains, as in
# https://www.cockroachlabs.com/docs/v26.2/orchestrate-cockroachdb-with-kubernetes-multi-cluster
# Replace the contexts and CIDRs with yours. This file has not been run against GKE: see docs/reference/support.md.

name: gke
cni: {kind: native}

underlay:
  cloud: gcp            # one global VPC, without peerings
  path_mtu: 1460        # the MTU of the VPC
  open_ports: []        # no SSH, and the API servers do not run on the nodes
  probe_traffic: false  # the guide's firewall rule allows only TCP 26257; remove this if all internal traffic is allowed

dns: {deployment: kube-dns}

# The names must equal the region tier of --locality, so fill in the optional `regions` map of the guide's setup.py.
regions:
  - name: us-east1
    context: gke_my-project_us-east1-b_cockroachdb1
    node_cidr: 10.142.0.0/20
    pod_cidr: 10.8.0.0/14
    service_cidr: 10.12.0.0/20
    node_count: 3

  - name: us-west1
    context: gke_my-project_us-west1-a_cockroachdb2
    node_cidr: 10.138.0.0/20
    pod_cidr: 10.16.0.0/14
    service_cidr: 10.20.0.0/20
    node_count: 3

  - name: us-central1
    context: gke_my-project_us-central1-a_cockroachdb3
    node_cidr: 10.128.0.0/20
    pod_cidr: 10.24.0.0/14
    service_cidr: 10.28.0.0/20
    node_count: 3

database:
  namespaces:  # setup.py names them after the zones
    us-east1: us-east1-b
    us-west1: us-west1-a
    us-central1: us-central1-a
  replicas: 3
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
    - {from: database, to: database, ports: [26257, 8080]}
    - {from: client, to: database, ports: [26257, 8080]}
