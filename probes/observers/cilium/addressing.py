"""Read Cilium's cluster pool from cilium-config and the nodes' pod CIDRs from CiliumNode objects."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network

from analysis.core.cidr import parse_ipv4
from analysis.facts import Addressing, AddressPool, Gap, IpamBlock
from kube.cluster import Cluster, KubeObject
from kube.errors import ProbeError
from probes.observers.cilium.api import cilium_objects, config_map
from probes.observers.observer import merge_facts
from probes.runtime.mesh import Mesh
from probes.runtime.permissions import CILIUM_CONFIG
from probes.runtime.probe_pods import ProbeSet

POOL_KEY, SIZE_KEY = "cluster-pool-ipv4-cidr", "cluster-pool-ipv4-mask-size"
DEFAULT_BLOCK_SIZE = 24


def observe_addressing(mesh: Mesh, _probe_set: ProbeSet) -> Addressing:
    """Read cilium-config, the CiliumNodes and the CiliumEndpoints of every region."""
    return merge_facts(
        Addressing,
        (
            Addressing((), (), (Gap(region, "pools and blocks", str(result)),))
            if isinstance(result, ProbeError)
            else result
            for region, result in mesh.each_region(_observe)
        ),
    )


def _observe(cluster: Cluster) -> Addressing:
    gaps: list[Gap] = []
    pools: tuple[AddressPool, ...] = ()
    objects: dict[str, list[KubeObject]] = {"ciliumnodes": [], "ciliumendpoints": []}
    try:
        config = config_map(cluster, CILIUM_CONFIG)
        pools = read_pools(cluster.region, config)
        if not pools:
            reason = f"{CILIUM_CONFIG} has no {POOL_KEY}: the IPAM mode is {config.get('ipam')!r}"
            gaps.append(Gap(cluster.region, "the pod CIDR", reason))
    except ProbeError as error:
        gaps.append(Gap(cluster.region, CILIUM_CONFIG, str(error)))
    for plural in objects:
        try:
            objects[plural] = cilium_objects(cluster, plural)
        except ProbeError as error:
            gaps.append(Gap(cluster.region, plural, str(error)))
    blocks = read_blocks(cluster.region, objects["ciliumnodes"], objects["ciliumendpoints"])
    return Addressing(pools, blocks, tuple(gaps))


def read_pools(region: str, config: dict[str, str]) -> tuple[AddressPool, ...]:
    """Return the IPv4 pools in cilium-config, which all share the cluster's encapsulation."""
    encapsulation = encapsulation_of(config)
    return tuple(
        AddressPool(
            region=region,
            name=POOL_KEY,
            cidr=IPv4Network(text),
            disabled=False,
            nat_outgoing=config.get("enable-ipv4-masquerade", "true") == "true",
            encapsulation=encapsulation,
            encapsulation_mode="never" if encapsulation == "none" else "always",
            block_size=int(config.get(SIZE_KEY) or DEFAULT_BLOCK_SIZE),
        )
        for text in config.get(POOL_KEY, "").replace(",", " ").split()
        if ":" not in text
    )


def encapsulation_of(config: dict[str, str]) -> str:
    """Return "vxlan", "geneve" or "none". Cilium 1.14 split `tunnel` into `routing-mode` and `tunnel-protocol`."""
    if "tunnel" in config:
        return "none" if config["tunnel"] == "disabled" else config["tunnel"]
    return "none" if config.get("routing-mode", "tunnel") == "native" else config.get("tunnel-protocol") or "vxlan"


def read_blocks(region: str, nodes: list[KubeObject], endpoints: list[KubeObject]) -> tuple[IpamBlock, ...]:
    """Return each node's IPv4 pod CIDRs with the pod, router and health addresses in use.

    A block is unconfirmed if cilium-operator reports an IPAM error for its node, such as exhaustion or a conflict.
    """
    used = [address for endpoint in endpoints for address in _endpoint_addresses(endpoint)]
    blocks: list[IpamBlock] = []
    for node in nodes:
        spec, status = node.get("spec") or {}, node.get("status") or {}
        problem = ((status.get("ipam") or {}).get("operator-status") or {}).get("error")
        node_addresses = [
            parse_ipv4(row.get("ip")) for row in spec.get("addresses") or () if "Cilium" in row.get("type", "")
        ]
        node_addresses.append(parse_ipv4((spec.get("health") or {}).get("ipv4")))
        for text in (spec.get("ipam") or {}).get("podCIDRs") or ():
            if ":" in text:
                continue
            cidr = IPv4Network(text)
            inside = {address for address in (*node_addresses, *used) if address is not None and address in cidr}
            blocks.append(IpamBlock(region, cidr, node["metadata"]["name"], not problem, tuple(sorted(inside))))
    return tuple(blocks)


def _endpoint_addresses(endpoint: KubeObject) -> list[IPv4Address | None]:
    networking = (endpoint.get("status") or {}).get("networking") or {}
    return [parse_ipv4(item.get("ipv4")) for item in networking.get("addressing") or ()]
