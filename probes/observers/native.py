"""Observers for `cni.kind: native`. There is no CNI agent to query: facts come from Node objects and the kernels."""

import re
from collections import defaultdict
from collections.abc import Iterable, Sequence
from ipaddress import IPv4Network

from meshproof.kube.absence import read_unavailable_nodes
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.nodes import list_nodes
from meshproof.model.facts import (
    Addressing,
    AddressPool,
    Components,
    Datapath,
    Gap,
    IpamBlock,
    MeshConfiguration,
    MeshIdentity,
    NetworkDevice,
)
from meshproof.model.facts.shared_rows import (
    distinct_rows,
)
from meshproof.model.fleet import Capability
from meshproof.model.plan import RegionPlan
from meshproof.probes.observers.inventory import TERMINAL_PHASES, read_pod
from meshproof.probes.observers.observer import merge_regions
from meshproof.probes.observers.routing.kernel import observe_kernels
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbeSet

OVERLAY_DEVICE = re.compile(r"flannel[.-]|cilium_(vxlan|geneve)$|vxlan\.calico$|weave|genev_sys_")
TUNNEL_KINDS = ("vxlan", "geneve", "ipip")


def observe_addressing(clusters: Clusters, _probe_set: ProbeSet) -> Addressing:
    """Read the pod CIDR of every node."""

    def read(cluster: Cluster) -> Addressing:
        region = clusters.fleet.plan.region(cluster.region)
        nodes = list_nodes(cluster, region.exclude_nodes)
        absent = read_unavailable_nodes(cluster, clusters.fleet.plan)
        present = (node for node in nodes if node["metadata"]["name"] not in absent)
        return read_addressing(region, present, cluster.items("/api/v1/pods"))

    return merge_regions(clusters, Addressing, read, "pod CIDRs")


def read_addressing(region: RegionPlan, nodes: Iterable[KubeObject], pods: Iterable[KubeObject]) -> Addressing:
    """Return an IPAM block and an address pool for each IPv4 CIDR in the nodes' `spec.podCIDRs`.

    If the region's `block_size` is 32, there is one of each per pod instead. The API does not expose the cluster CIDR,
    so the pools cover only the allocated CIDRs.
    """
    addresses = defaultdict(list)
    for pod in (read_pod(region.name, item) for item in pods):
        if pod.ip and not pod.host_network and not pod.terminating and pod.phase not in TERMINAL_PHASES:
            addresses[pod.node].append(pod.ip)
    blocks: list[IpamBlock] = []
    gaps = []
    for node in nodes:
        name = node["metadata"]["name"]
        if region.allocates_per_pod:
            cidrs = [IPv4Network(address) for address in addresses[name]]
        elif not (cidrs := [IPv4Network(text) for text in node["spec"].get("podCIDRs") or () if ":" not in text]):
            reason = "spec.podCIDRs has no IPv4 CIDR; set block_size: 32 if pods get their addresses from the VPC"
            gaps.append(Gap.of_node(region.name, name, "pod CIDR", reason))
        blocks += (
            IpamBlock(region.name, cidr, name, addresses=tuple(ip for ip in addresses[name] if ip in cidr))
            for cidr in cidrs
        )
    pools = (
        AddressPool(
            region=region.name,
            name=f"node/{block.node}",
            cidr=block.cidr,
            disabled=False,
            nat_outgoing=False,
            encapsulation="none",
            encapsulation_mode="never",
            block_size=block.cidr.prefixlen,
        )
        for block in blocks
    )
    return Addressing(tuple(pools), tuple(blocks), tuple(gaps))


def observe_configuration(clusters: Clusters, _probe_set: ProbeSet) -> MeshConfiguration:
    """Return empty settings: clusters have no ASN or cluster id and advertise nothing."""
    return MeshConfiguration(tuple(map(MeshIdentity, clusters.regions)))


def observe_components(clusters: Clusters, probe_set: ProbeSet) -> Components:
    """Read the network devices of every node, if probe pods may use the host network."""
    if Capability.NODE_PROBES not in clusters.fleet.effective_capabilities:
        return Components((), configured_only=True)
    kernels = observe_kernels(clusters, probe_set)
    links = defaultdict(list)
    routed = {
        (*node, device)
        for route, nodes in distinct_rows(kernels.routes)
        for _, device in route.gateways
        for node in nodes
    }
    for link in kernels.links:
        # Calico can bring tunl0 up even where it only enforces policy.
        if link.kind != "ipip" or (link.region, link.node, link.name) in routed:
            links[link.region, link.node].append(link)
    return Components((), tuple(read_datapath(*node, devices) for node, devices in links.items()), kernels.gaps)


def read_datapath(region: str, node: str, links: Sequence[NetworkDevice]) -> Datapath:
    """Infer a node's datapath from its devices. A tunnel that is down, like the fallback tunl0, does not count."""
    tunnel = next((link for link in links if link.kind in TUNNEL_KINDS and link.up), None)
    return Datapath(
        region=region,
        node=node,
        routing="tunnel" if tunnel else "native",
        encapsulation=tunnel.kind if tunnel else "none",
        foreign_devices=tuple(sorted(link.name for link in links if OVERLAY_DEVICE.match(link.name))),
    )
