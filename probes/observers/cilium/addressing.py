"""Read Cilium's IPAM mode and cluster pool from cilium-config, and the nodes' allocations from CiliumNode objects."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Network

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ProbeError
from meshproof.model.cidr import parse_ipv4
from meshproof.model.cni import CILIUM
from meshproof.model.facts import Addressing, AddressPool, Gap, IpamBlock
from meshproof.model.plan import RegionPlan
from meshproof.probes.observers.cilium.api import cilium_objects, config_map
from meshproof.probes.observers.observer import merge_regions
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.permissions import CILIUM_CONFIG
from meshproof.probes.runtime.probe_pods import ProbeSet

POOL_KEY, SIZE_KEY = "cluster-pool-ipv4-cidr", "cluster-pool-ipv4-mask-size"
CLUSTER_POOL, MULTI_POOL = "cluster-pool", "multi-pool"
POD_CIDR_MODES = (CLUSTER_POOL, "cluster-pool-v2beta", "kubernetes")
PER_ADDRESS_MODES = ("eni", "azure", "alibabacloud", "crd")
"""IPAM modes in which nodes get single addresses instead of CIDRs."""


def observe_addressing(clusters: Clusters, _probe_set: ProbeSet) -> Addressing:
    """Read cilium-config, the CiliumNodes and the CiliumEndpoints of every region."""

    def read(cluster: Cluster) -> Addressing:
        return _require_block_size(clusters.fleet.plan.region(cluster.region), read_addressing(cluster))

    return merge_regions(clusters, Addressing, read, "pools and blocks")


def _require_block_size(region: RegionPlan, facts: Addressing) -> Addressing:
    """Return `facts` unchanged, unless Cilium allocates single addresses while the plan expects pod CIDR blocks.

    In that case, return facts without pools or blocks, and with a `Gap` that advises setting `block_size: 32`.
    """
    if region.allocates_per_pod or {block.cidr.num_addresses for block in facts.blocks} != {1}:
        return facts
    reason = "Cilium's IPAM mode allocates single addresses; set block_size: 32"
    return Addressing((), (), (*facts.gaps, Gap(region.name, "pools and blocks", reason)))


def read_addressing(cluster: Cluster) -> Addressing:
    """Read one cluster's pools and blocks. A failed request or an unsupported IPAM mode becomes a gap."""
    gaps: list[Gap] = []
    config: dict[str, str] = {}
    objects: dict[str, list[KubeObject]] = {"ciliumnodes": [], "ciliumendpoints": []}
    try:
        config = config_map(cluster, CILIUM_CONFIG)
        if ipam_mode(config) not in (*POD_CIDR_MODES, MULTI_POOL, *PER_ADDRESS_MODES):
            gaps.append(Gap(cluster.region, "the pod CIDR", f"the IPAM mode {ipam_mode(config)} is not supported"))
    except ProbeError as error:
        gaps.append(Gap.of(cluster.region, CILIUM_CONFIG, error))
    for plural in objects:
        try:
            objects[plural] = cilium_objects(cluster, plural)
        except ProbeError as error:
            gaps.append(Gap.of(cluster.region, plural, error))
    blocks = read_blocks(cluster.region, objects["ciliumnodes"], objects["ciliumendpoints"], ipam_mode(config))
    return Addressing(read_pools(cluster.region, config, blocks), blocks, tuple(gaps))


def ipam_mode(config: dict[str, str]) -> str:
    """Return the IPAM mode in cilium-config. Old releases name none: infer "cluster-pool" or "kubernetes" then."""
    return config.get("ipam") or (CLUSTER_POOL if POOL_KEY in config or not config else "kubernetes")


def read_pools(region: str, config: dict[str, str], blocks: Iterable[IpamBlock] = ()) -> tuple[AddressPool, ...]:
    """Return Cilium's IPv4 pools: those in cilium-config in cluster-pool mode, and otherwise one per IPAM block."""
    if ipam_mode(config).startswith(CLUSTER_POOL):
        texts, size = config.get(POOL_KEY, "").replace(",", " ").split(), config.get(SIZE_KEY) or CILIUM.block_size
        pools = [(POOL_KEY, IPv4Network(text), int(size)) for text in texts if ":" not in text]
    else:
        pools = [(block.pool or f"node/{block.node}", block.cidr, block.cidr.prefixlen) for block in blocks]
    encapsulation = encapsulation_of(config)
    return tuple(
        AddressPool(
            region=region,
            name=name,
            cidr=cidr,
            disabled=False,
            nat_outgoing=config.get("enable-ipv4-masquerade", "true") == "true",
            encapsulation=encapsulation,
            encapsulation_mode="never" if encapsulation == "none" else "always",
            block_size=block_size,
        )
        for name, cidr, block_size in pools
    )


def encapsulation_of(config: dict[str, str]) -> str:
    """Return the encapsulation that cilium-config selects: "vxlan", "geneve" or, with native routing, "none".

    Cilium 1.14 split the setting `tunnel` into `routing-mode` and `tunnel-protocol`.
    """
    if config.get("tunnel"):
        return "none" if config["tunnel"] == "disabled" else config["tunnel"]
    return "none" if config.get("routing-mode", "tunnel") == "native" else config.get("tunnel-protocol") or "vxlan"


def read_blocks(
    region: str, nodes: list[KubeObject], endpoints: list[KubeObject], mode: str = CLUSTER_POOL
) -> tuple[IpamBlock, ...]:
    """Return each node's IPv4 pod CIDRs with the pod, router and health addresses in use.

    A block is unconfirmed if cilium-operator reports an IPAM error for its node, such as exhaustion or a conflict.
    """
    used = sorted(address for endpoint in endpoints for address in _endpoint_addresses(endpoint) if address)
    blocks: list[IpamBlock] = []
    for node in nodes:
        spec, status = node.get("spec") or {}, node.get("status") or {}
        problem = ((status.get("ipam") or {}).get("operator-status") or {}).get("error")
        node_addresses = [
            parse_ipv4(row.get("ip")) for row in spec.get("addresses") or () if "Cilium" in row.get("type", "")
        ]
        node_addresses.append(parse_ipv4((spec.get("health") or {}).get("ipv4")))
        for pool, text in _allocations(spec.get("ipam") or {}, mode):
            if ":" in text:
                continue
            cidr = IPv4Network(text)
            candidates = used[bisect_left(used, cidr[0]) : bisect_right(used, cidr[-1])]
            inside = {address for address in (*node_addresses, *candidates) if address is not None and address in cidr}
            blocks.append(IpamBlock(region, cidr, node["metadata"]["name"], not problem, tuple(sorted(inside)), pool))
    return tuple(blocks)


def _allocations(ipam: KubeObject, mode: str) -> list[tuple[str, str]]:
    """Return (pool name or "", CIDR or address) from the field of a CiliumNode's `spec.ipam` that the mode uses."""
    if mode == MULTI_POOL:
        allocated = (ipam.get("pools") or {}).get("allocated") or ()
        return [(entry["pool"], cidr) for entry in allocated for cidr in entry.get("cidrs") or ()]
    return [("", text) for text in ipam.get("pool" if mode in PER_ADDRESS_MODES else "podCIDRs") or ()]


def _endpoint_addresses(endpoint: KubeObject) -> list[IPv4Address | None]:
    networking = (endpoint.get("status") or {}).get("networking") or {}
    return [parse_ipv4(pair.get("ipv4")) for pair in networking.get("addressing") or ()]
