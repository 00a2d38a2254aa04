# yaml-language-server: $schema=../docs/reference/environment.schema.json
# A StatefulSet in each of three EKS clusters, with the Amazon VPC CNI and peered VPCs, as in
# https://www.cockroachlabs.com/docs/v26.2/orchestrate-cockroachdb-with-kubernetes-multi-cluster
# Replace the contexts and CIDRs with yours. This file has not been run against EKS: see docs/reference/support.md.

name: eks
cni: {kind: native}

underlay:
  cloud: aws
  open_ports: []        # no SSH, and the API servers do not run on the nodes
  probe_traffic: false  # the guide opens only the database's ports; remove this if all traffic between the VPCs is allowed
  # cloud_facts: aws    # also verify peerings, route tables and security groups

# Nodes and pods share one subnet per zone. Service CIDRs are not routed, so they can be equal.
regions:
  - name: eu-central-1
    context: admin@cockroachdb1.eu-central-1.eksctl.io
    network: 10.1.0.0/16
    node_cidr: [10.1.0.0/19, 10.1.32.0/19, 10.1.64.0/19]
    pod_cidr: [10.1.0.0/19, 10.1.32.0/19, 10.1.64.0/19]
    service_cidr: 172.20.0.0/16
    node_count: 3

  - name: ca-central-1
    context: admin@cockroachdb2.ca-central-1.eksctl.io
    network: 10.2.0.0/16
    node_cidr: [10.2.0.0/19, 10.2.32.0/19, 10.2.64.0/19]
    pod_cidr: [10.2.0.0/19, 10.2.32.0/19, 10.2.64.0/19]
    service_cidr: 172.20.0.0/16
    node_count: 3

  - name: eu-north-1
    context: admin@cockroachdb3.eu-north-1.eksctl.io
    network: 10.3.0.0/16
    node_cidr: [10.3.0.0/19, 10.3.32.0/19, 10.3.64.0/19]
    pod_cidr: [10.3.0.0/19, 10.3.32.0/19, 10.3.64.0/19]
    service_cidr: 172.20.0.0/16
    node_count: 3

# The guide's namespaces (one named after each region), Services, Secrets and ports are the defaults.
database:
  replicas: 3
  cpu: 2
  memory: 8Gi
  storage: 100Gi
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
