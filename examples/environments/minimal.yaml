# The required keys of an environment file. All others have defaults; see docs/reference/environment.md.
# By default contexts are named like their regions, and are in $KUBECONFIG or ~/.kube/config.

name: minimal
cni: {kind: calico-bgp}

regions:
  - name: us-east-1
    node_cidr: 10.0.1.0/24
    pod_cidr: 192.168.0.0/18
    service_cidr: 172.20.0.0/16
    node_count: 4
    as_number: 64512

  - name: us-east-2
    node_cidr: 10.1.1.0/24
    pod_cidr: 192.168.64.0/18
    service_cidr: 172.21.0.0/16
    node_count: 4
    as_number: 64513
