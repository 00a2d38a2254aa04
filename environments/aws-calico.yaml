# Three regions on AWS, one kubeadm cluster in each, joined by Calico with BGP route reflectors.
# Copy this file and write down your own design; docs/reference/environment.md explains every key. Delete the sections `database` and
# `policy` if you have neither. Secrets do not belong here but in the kubeconfig.

name: aws-calico
profile: aws-calico

# One file with a context for each region. A relative path starts at this file's folder.
kubeconfig: ~/.kube/config

cni:
  kind: calico-bgp
  encapsulation: ipip        # IPIP Always on every pool
  services_routed: true      # BGPConfiguration.serviceClusterIPs: each service range is advertised to the others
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
    block_size: 26           # 64 pod addresses to a block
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

# The network below the mesh. Security groups are compared with this.
underlay:
  cloud: aws
  path_mtu: 1500             # at most 8500: larger packets do not get through peerings between regions
  administrators: [198.51.100.20/32]  # your people and pipelines; nobody else may use SSH and the API
  open_ports: [22, 6443, 30000-32767]
  # cloud_facts: aws  # ask AWS about routes, peerings and security groups; docs/guides/cloud-facts.md

# How nodes are reached by SSH. Without it NET-UNDR-012 and NET-UNDR-017 are inconclusive.
# ssh:
#   user: ubuntu
#   identity_file: ~/.ssh/mesh
#   known_hosts: ~/.ssh/known_hosts  # host keys are always verified
#   jump: ubuntu@bastion.example.net

# A host of yours outside every region and without any rights there, to see what the internet sees.
# outside: {command: [ssh, probe@vantage.example.net], address: 198.51.100.66}

dns:
  external_name: www.example.net  # any name outside the clusters that their DNS must resolve

database:
  engine: cockroachdb
  namespaces: {us-east-1: us-east-1, us-east-2: us-east-2, us-west-1: us-west-1}
  ports: [26257, 8080]       # SQL and traffic between the nodes; the console
  service: cockroachdb       # the headless Service and the StatefulSet
  public_service: cockroachdb-public
  replicas: 3                # in each region
  cpu: 4                     # requests of each pod
  memory: 8Gi
  storage: 50Gi              # size of each pod's volume
  must_survive: []           # SQL databases that must survive the loss of a region, like [orders]
  # How to log in. Without it, checks that need a login are not tested. `cockroach cert create-client` makes the files.
  # access:
  #   user: root
  #   ca_file: ~/.meshproof/prod/ca.crt
  #   certificate: ~/.meshproof/prod/client.root.crt
  #   key: ~/.meshproof/prod/client.root.key

# What the network policy is for (docs/reference/areas/policy.md). Everything to and from the database that is not listed must be blocked.
policy:
  roles:
    database: app=cockroachdb
    client: app=cockroachdb-client
  allow:
    - {from: database, to: database, ports: [26257, 8080]}
    - {from: client, to: database, ports: [26257, 8080]}
  region_label: geography    # the label by which database pods say their region
  # namespace: policy-trials   # for the pods that try what gets through; by default that of the probes

budgets:
  convergence: 30s
  pod_ready: 15s
  rtt_overhead: 2ms
  throughput_ratio: 0.8
  rto: 30s
  dns_answer: 1s
  dns_change: 40s            # CoreDNS' caches included
  clock_offset: 250ms        # CockroachDB's members leave when theirs is off by more than 400 ms
  stall: 2s
  rejoin: 10m                # until a region that returned has all its replicas again
  certificate: 30d           # every certificate must still be valid for this long

bulk_bytes: 100000000        # size of a bulk transfer between two regions

# A host of yours outside every region that answers a TCP connection with the source address it saw, on one line.
# egress: {address: 198.51.100.10, port: 80}

probes:
  image: python:3.12-slim    # or a mirror of it in your own registry
  namespace: meshproof
  host_network: true
  capture: false             # true lets probe pods in the nodes' network capture and craft packets (NET_RAW)
