# Three regions on AWS, one kubeadm cluster in each, joined by Calico with BGP route reflectors.
# Copy this file and adapt it to your design; docs/reference/environment.md explains every key. The `database` and
# `policy` sections are optional. Keep credentials in the kubeconfig, not here.

name: aws-calico
profile: aws-calico

# One file with a context for each region. Relative paths are resolved from this file's directory.
kubeconfig: ~/.kube/config
tier: secrets  # root on every node and in the database; read-only, probes and node-access grant less

cni:
  kind: calico-bgp
  encapsulation: ipip        # IPIP Always on every pool
  services_routed: true      # BGPConfiguration.serviceClusterIPs: service CIDRs are advertised to the other clusters
  federation: true           # RemoteClusterConfigurations (Calico Enterprise); false with open-source Calico

regions:
  - name: us-east-1
    context: us-east-1
    network: 10.0.0.0/16     # the VPC
    node_cidr: 10.0.1.0/24   # the subnet of the nodes
    pod_cidr: 192.168.0.0/18
    service_cidr: 172.20.0.0/16
    dns_address: 172.20.0.10
    node_count: 4            # one control plane, which is the route reflector too, and three workers
    block_size: 26           # 64 pod addresses per block
    as_number: 64512
    cluster_id: 244.0.0.1    # routeReflectorClusterID
    route_reflectors: {label: route-reflector=true}

  - name: us-east-2
    context: us-east-2
    network: 10.1.0.0/16
    node_cidr: 10.1.1.0/24
    pod_cidr: 192.168.64.0/18
    service_cidr: 172.21.0.0/16
    dns_address: 172.21.0.10
    node_count: 4
    block_size: 26
    as_number: 64513
    cluster_id: 244.0.0.2
    route_reflectors: {label: route-reflector=true}

  - name: us-west-1
    context: us-west-1
    network: 10.2.0.0/16
    node_cidr: 10.2.1.0/24
    pod_cidr: 192.168.128.0/18
    service_cidr: 172.22.0.0/16
    dns_address: 172.22.0.10
    node_count: 4
    block_size: 26
    as_number: 64514
    cluster_id: 244.0.0.3
    route_reflectors: {label: route-reflector=true}

# The node network. Security groups are verified against this section.
underlay:
  cloud: aws
  path_mtu: 1500             # at most 8500, the MTU of inter-region VPC peering
  administrators: [198.51.100.20/32]  # the only CIDRs that may access SSH and the Kubernetes API
  open_ports: [22, 6443, 30000-32767]
  # cloud_facts: aws  # query AWS for routes, peerings and security groups; docs/guides/cloud-facts.md

# SSH access to the nodes, for NET-UNDR-012 and NET-UNDR-017.
# ssh:
#   user: ubuntu
#   identity_file: ~/.ssh/mesh
#   known_hosts: ~/.ssh/known_hosts  # host keys are always verified
#   jump: ubuntu@bastion.example.net

# An external host that no firewall rule authorizes, from which exposure to the internet is tested.
# outside: {command: [ssh, probe@vantage.example.net], address: 198.51.100.66}

dns:
  external_name: www.example.net  # an external name that every cluster must resolve

database:
  engine: cockroachdb
  namespaces: {us-east-1: us-east-1, us-east-2: us-east-2, us-west-1: us-west-1}
  ports: [26257, 8080]       # SQL and inter-node RPC; DB Console
  service: cockroachdb       # the headless Service and the StatefulSet
  public_service: cockroachdb-public
  replicas: 3                # in each region
  cpu: 4                     # requests of each pod
  memory: 8Gi
  storage: 50Gi              # size of each pod's volume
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
  dns_change: 40s            # including CoreDNS caches
  clock_offset: 250ms        # a CockroachDB node shuts down at an offset above 400 ms
  stall: 2s
  rejoin: 10m                # until a recovered region is fully replicated
  certificate: 30d           # minimum remaining validity

bulk_bytes: 10000000         # size of a bulk transfer between two regions

# An external TCP server that responds with the client's source address, on one line.
# egress: {address: 198.51.100.10, port: 80}

probes:
  image: python:3.15-slim    # or a mirror of it in your own registry
  namespace: meshproof
  host_network: true
  capture: false             # true lets host-network probe pods capture and craft packets (NET_RAW)
  workload_access: none      # send or listen: probe from the real database pods (hostPID, SYS_ADMIN)
