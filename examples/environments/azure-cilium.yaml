# Three regions on Azure, one k3s cluster in each, joined by Cilium Cluster Mesh.
# Copy this file and adapt it to your design; docs/reference/environment.md explains every key. The `database` and
# `policy` sections are optional. Keep credentials in the kubeconfig, not here.

name: azure-cilium
profile: azure-cilium
kubeconfig: ~/.kube/config
tier: secrets  # root on every node and in the database; read-only, probes and node-access grant less

cni:
  kind: cilium-clustermesh
  encapsulation: vxlan
  services_routed: false     # ClusterIPs are local to their cluster

regions:
  - name: eastus
    context: crdb-cilium-eastus
    network: 10.1.0.0/16     # the VNet
    node_cidr: 10.1.1.0/24   # the subnet of the nodes
    pod_cidr: 10.10.0.0/16   # cluster-pool-ipv4-cidr
    service_cidr: 10.43.0.0/16  # k3s' default; the same in every region, which services_routed: false allows
    dns_address: 10.43.0.10
    node_count: 3
    block_size: 24           # cluster-pool-ipv4-mask-size
    cluster_id: 1
    cluster_name: crdb-cilium-eastus

  - name: westus
    context: crdb-cilium-westus
    network: 10.2.0.0/16
    node_cidr: 10.2.1.0/24
    pod_cidr: 10.11.0.0/16
    service_cidr: 10.43.0.0/16
    dns_address: 10.43.0.10
    node_count: 3
    block_size: 24
    cluster_id: 2
    cluster_name: crdb-cilium-westus

  - name: northeurope
    context: crdb-cilium-northeurope
    network: 10.3.0.0/16
    node_cidr: 10.3.1.0/24
    pod_cidr: 10.12.0.0/16
    service_cidr: 10.43.0.0/16
    dns_address: 10.43.0.10
    node_count: 3
    block_size: 24
    cluster_id: 3
    cluster_name: crdb-cilium-northeurope

# The node network. Network security groups are verified against this section.
underlay:
  cloud: azure
  path_mtu: 1500
  administrators: [198.51.100.20/32]  # the only CIDRs that may access SSH and the Kubernetes API
  open_ports: [22, 6443, 30000-32767]  # rules 100, 200 and 300
  # cloud_facts: azure  # query Azure for routes, peerings and security groups; docs/guides/cloud-facts.md

# SSH access to the nodes, for NET-UNDR-012 and NET-UNDR-017.
# ssh: {user: ubuntu, identity_file: ~/.ssh/mesh, jump: ubuntu@bastion.example.net}

# An external host that no firewall rule authorizes, from which exposure to the internet is tested.
# outside: {command: [ssh, probe@vantage.example.net], address: 198.51.100.66}

dns:
  external_name: www.example.net

database:
  engine: cockroachdb
  namespaces: {eastus: eastus, westus: westus, northeurope: northeurope}
  ports: [26257, 8080]
  service: cockroachdb
  public_service: cockroachdb-public
  replicas: 3                # in each region
  cpu: 2
  memory: 8Gi
  storage: 100Gi             # size of each pod's volume
  single_region: []          # SQL databases that need not survive the loss of a region, like [cache]
  # Login credentials, from `cockroach cert create-client`. Without them, checks that need a login are not tested.
  # access:
  #   user: root
  #   ca_file: ~/.meshproof/prod/ca.crt
  #   certificate: ~/.meshproof/prod/client.root.crt
  #   key: ~/.meshproof/prod/client.root.key

# The intended network policy (docs/reference/areas/policy.md). All other database traffic must be denied.
policy:
  roles:
    database: app=cockroachdb
    client: app=cockroachdb-client
  allow:
    - {from: database, to: database, ports: [26257, 8080]}
    - {from: client, to: database, ports: [26257, 8080]}
  region_label: geography    # the label that holds a database pod's region
  # namespace: policy-trials   # for test pods; defaults to probes.namespace

budgets:
  convergence: 30s
  pod_ready: 15s
  rto: 30s
  dns_answer: 1s
  dns_change: 40s
  clock_offset: 250ms
  stall: 2s
  rejoin: 10m                # until a recovered region is fully replicated
  certificate: 30d           # minimum remaining validity

bulk_bytes: 10000000         # size of a bulk transfer between two regions

probes:
  image: python:3.15-slim
  namespace: meshproof
  host_network: true
  capture: false
  workload_access: none
