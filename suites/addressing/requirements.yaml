# The fields are described in docs/internals/catalogue.md.
area: NET-ADDR
name: Addressing plan
depends_on: [NET-UNDR-006]

requirements:
  NET-ADDR-001:
    title: The VPC CIDRs that the regions use do not overlap.
    severity: blocker
    confirm: vpcs
    needs: [cloud-network]
    method:
      observation: >-
        Reads the CIDR of every region's VPC or VNet from the cloud API or the file that `underlay.cloud_facts` names.
        Secondary CIDRs count if they overlap a planned CIDR. Not applicable with `underlay.global_vpc`.
      met: The VPC CIDRs of different regions are disjoint.
      violated: VPC CIDRs of two regions overlap.
      inconclusive: A region's VPC could not be read or was not found.
    remedy: >-
      Move one of the regions to a VPC whose CIDR overlaps no other. A peering cannot route between overlapping CIDRs.
    layer: addressing
    causes: [underlay-outage]

  NET-ADDR-002:
    title: Each region's VPC has a subnet in every planned node CIDR, and all its subnets lie inside its CIDRs.
    severity: critical
    confirm: subnets
    needs: [cloud-network]
    method:
      observation: >-
        Reads every region's VPC or VNet and its subnets from the cloud API or the file that `underlay.cloud_facts`
        names. Of several VPCs in a region, the one with the planned CIDR is used, or else the one with the node subnet.
      met: >-
        Every `regions[].node_cidr` is or encloses a subnet, the VPC contains all its subnets, and it has every CIDR of
        `regions[].network`. Subnets outside the node and pod CIDRs produce a remark.
      violated: A node CIDR has no subnet, a subnet lies outside the VPC's CIDRs, or a planned VPC CIDR is missing.
      inconclusive: A region's VPC could not be read or was not found.
    remedy: >-
      Check `regions[].network` and `regions[].node_cidr` in the environment file. If the file is correct, correct the
      subnets.
    layer: addressing
    causes: [underlay-outage]

  NET-ADDR-003:
    title: The enabled IP pools of different clusters do not overlap.
    severity: blocker
    confirm: ip-pools
    method:
      observation: >-
        Reads the IP pools of every cluster: Calico's enabled IPPools, Cilium's `cluster-pool-ipv4-cidr` or, with native
        routing, the CIDRs allocated to nodes or pods.
      met: No enabled pool overlaps an enabled pool of another cluster.
      violated: Enabled pools of two clusters overlap.
      inconclusive: A cluster's pools or blocks could not be read, or it has no enabled pool.
    remedy: >-
      Check `regions[].pod_cidr` and `regions[].context` in the environment file. If the file is correct, disable or
      delete the pool that is not planned for its cluster.
    layer: addressing
    causes: [route-loss, NET-ROUTE-013]

  NET-ADDR-004:
    title: Routed service CIDRs do not overlap; if they are not routed, DNS forwards to no remote ClusterIP.
    severity: critical
    confirm: services
    method:
      observation: >-
        Compares the planned service CIDRs and those that Calico advertises (`serviceClusterIPs` in BGPConfiguration).
        Reads the forwarding targets in every cluster's Corefile.
      met: >-
        With `cni.services_routed`, the service CIDRs of different clusters are disjoint. Without it, no zone is
        forwarded to an address in another cluster's service CIDR, and an overlap only produces a remark.
      violated: Routed service CIDRs overlap, or a zone is forwarded to a remote ClusterIP that is not routed.
      inconclusive: A cluster's CNI or DNS configuration could not be read.
    remedy: >-
      Check `regions[].service_cidr` and `cni.services_routed` in the environment file. If the file is correct,
      advertise a distinct service CIDR from each cluster or, where services are not routed, forward DNS to a NodePort
      or load balancer.
    layer: addressing
    causes: [dns-failure, NET-ROUTE-011, NET-ROUTE-012, NET-ROUTE-013, NET-ROUTE-016, NET-POD-008]

  NET-ADDR-005:
    title: No node, pod or service CIDR overlaps another, except service CIDRs that are not routed.
    severity: blocker
    confirm: ip-pools
    method:
      observation: >-
        Compares the planned node, pod and service CIDRs, the enabled IP pools and the advertised service CIDRs of all
        clusters.
      met: >-
        CIDRs of different kinds or clusters are disjoint. Service CIDRs that are not routed may overlap each other. A
        region's node and pod CIDRs may overlap if the VPC allocates pod addresses.
      violated: Two CIDRs of different kinds or clusters overlap, and neither exception applies.
      inconclusive: A cluster's pools, blocks or configuration could not be read, or it has no pool.
    remedy: >-
      Check `regions[].node_cidr`, `pod_cidr` and `service_cidr` in the environment file. If the file is correct,
      migrate to CIDRs that do not overlap.
    layer: addressing
    causes: [underlay-outage, NET-ROUTE-013]

  NET-ADDR-006:
    title: Every pod address outside the host network lies in its own cluster's pod CIDR.
    severity: critical
    confirm: pods
    method:
      observation: Lists the pods of every cluster. Pods on the host network and pods without an IP address are ignored.
      met: Every pod IP lies in `regions[].pod_cidr` of its cluster.
      violated: A pod IP lies outside that CIDR.
      inconclusive: A cluster's nodes, pods or Services could not be listed, or it has no pods.
    remedy: >-
      Check `regions[].pod_cidr` in the environment file. If the file is correct, correct the CNI's IP pools, then
      restart the affected pods.
    layer: addressing
    causes: [route-loss, NET-ROUTE-013]

  NET-ADDR-007:
    title: Every ClusterIP lies in its cluster's service CIDR, and kube-dns has the planned address.
    severity: critical
    confirm: services
    method:
      observation: Lists the Services of every cluster. Services without a ClusterIP are ignored.
      met: >-
        Every ClusterIP lies in `regions[].service_cidr`, and that of `kube-system/kube-dns` equals
        `regions[].dns_address`. If there is no such Service, another one in `dns.namespace` has that address.
      violated: A ClusterIP lies outside the service CIDR, or kube-dns is missing or has another address.
      inconclusive: A cluster's nodes, pods or Services could not be listed, or it has no Service with a ClusterIP.
    remedy: >-
      Check `regions[].service_cidr` and `dns_address` in the environment file. If the file is correct, check the API
      server's `--service-cluster-ip-range` and the ClusterIP of kube-dns.
    layer: addressing
    causes: [dns-failure, NET-ROUTE-011, NET-ROUTE-012, NET-ROUTE-013, NET-ROUTE-016, NET-POD-008]

  NET-ADDR-008:
    title: Every node's InternalIP lies in the node subnet of its region.
    severity: critical
    confirm: nodes
    method:
      observation: Lists the nodes of every cluster and reads their InternalIP addresses.
      met: Every InternalIP lies in `regions[].node_cidr` of its region.
      violated: A node has no InternalIP, or one outside that CIDR.
      inconclusive: A cluster's nodes, pods or Services could not be listed, or it has no nodes.
    remedy: >-
      Check `regions[].node_cidr` in the environment file. If the file is correct, check the node's subnet and the
      kubelet's `--node-ip`.
    layer: addressing
    causes: [underlay-outage, NET-ROUTE-007, MESH-CP-016]

  NET-ADDR-009:
    title: Every allocated IPAM block lies in its own cluster's pod CIDR.
    severity: blocker
    confirm: ipam-blocks
    method:
      observation: >-
        Reads the blocks of every cluster: Calico's IPAMBlocks and BlockAffinities, the pod CIDRs of CiliumNodes or,
        with native routing, each node's `spec.podCIDRs` (each pod's address if `block_size` is 32).
      met: Every block lies in `regions[].pod_cidr` of its cluster.
      violated: A block lies wholly or partly outside that CIDR.
      inconclusive: A cluster's pools or blocks could not be read, or it has no block.
    remedy: >-
      Check `regions[].pod_cidr` in the environment file. If the file is correct, disable the pool that the block came
      from, then recreate the pods that have addresses in it.
    layer: addressing
    causes: [route-loss, NET-ROUTE-013]

  NET-ADDR-010:
    title: No IPAM block has more than one owner across all clusters.
    severity: blocker
    confirm: ipam-blocks
    method:
      observation: >-
        Reads the blocks of every cluster: Calico's IPAMBlocks and BlockAffinities, the pod CIDRs of CiliumNodes or,
        with native routing, each node's `spec.podCIDRs` (each pod's address if `block_size` is 32). Blocks without an
        owner are ignored.
      met: The blocks of different nodes are disjoint, within and across clusters.
      violated: Two nodes own the same block or overlapping blocks.
      inconclusive: A cluster's pools or blocks could not be read, or it has no block.
    remedy: >-
      Check `regions[].context` in the environment file. If the file is correct, find out which node has pods in the
      block, and release the claim of the other.
    layer: addressing
    causes: [route-loss, NET-ROUTE-013]

  NET-ADDR-011:
    title: IPAM blocks and enabled IP pools, except Cilium's additional pools, have a planned block size.
    severity: normal
    confirm: ipam-blocks
    method:
      observation: >-
        Reads the blocks of every cluster: Calico's IPAMBlocks and BlockAffinities, the pod CIDRs of CiliumNodes or,
        with native routing, each node's `spec.podCIDRs` (each pod's address if `block_size` is 32). Also reads the
        block size of every enabled IP pool. With Cilium multi-pool IPAM, only the pool `default` is compared.
      met: The size of every block and enabled pool is `regions[].block_size` or in `other_block_sizes`.
      violated: A block or an enabled pool has another block size.
      inconclusive: A cluster's pools or blocks could not be read, or it has no block.
    remedy: >-
      Check `regions[].block_size` in the environment file. If the file is correct, migrate to a pool with that block
      size. If pools differ by design, set `other_block_sizes`.
    layer: addressing
    affects_service: false
    # Blocks of another size do not match the routes that other clusters have learned.
    explains: [NET-ROUTE-008, NET-ROUTE-019]

  NET-ADDR-012:
    title: Node names are unique across all clusters.
    severity: normal
    confirm: nodes
    method:
      observation: Lists the nodes of every cluster and compares their names.
      met: All node names are distinct.
      violated: Two clusters have a node of the same name.
      inconclusive: A cluster's nodes, pods or Services could not be listed, or it has no nodes.
    remedy: >-
      Check `regions[].context` in the environment file. If the file is correct, drain one of the nodes and register it
      again under a unique name.
    layer: addressing
    causes: [underlay-outage]

  NET-ADDR-013:
    title: Apart from excluded nodes, every region has a planned number of nodes and all of them are Ready.
    severity: critical
    confirm: nodes
    method:
      observation: >-
        Lists the nodes of every cluster, control plane included, and reads their Ready condition. Windows, Fargate and
        virtual-kubelet nodes, `regions[].exclude_nodes`, and nodes that an autoscaler is adding or removing are not
        counted; a remark lists them.
      met: Every cluster has `regions[].node_count` nodes, or up to `max_node_count`, and all are Ready.
      violated: A cluster has more or fewer nodes, or a node is not Ready.
      inconclusive: >-
        A cluster's nodes, pods or Services could not be listed, or it has no nodes. Also if an excluded node runs a
        database pod.
    remedy: >-
      Check `regions[].node_count` in the environment file. If the file is correct, add or remove nodes, and inspect
      those that are not Ready with `kubectl describe node`.
    layer: addressing
    causes: [underlay-outage]
