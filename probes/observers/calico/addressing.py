"""Read IP pools and IPAM blocks from Calico's custom resources."""

from collections.abc import Sequence
from ipaddress import IPv4Network

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ProbeError
from meshproof.model.cni import CALICO
from meshproof.model.facts import Addressing, AddressPool, Gap, IpamBlock
from meshproof.probes.observers.observer import merge_regions
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import api_version_of, calico_group, calico_objects
from meshproof.probes.runtime.probe_pods import ProbeSet

VIRTUAL = "virtual"
MODES = {"Always": "always", "CrossSubnet": "cross-subnet", "Never": "never"}


def observe_addressing(clusters: Clusters, _probe_set: ProbeSet) -> Addressing:
    """Read the IPPools, IPAMBlocks and BlockAffinities of every region."""
    return merge_regions(clusters, Addressing, _observe, "pools and blocks")


def _observe(cluster: Cluster) -> Addressing:
    group = calico_group(cluster)
    gaps: list[Gap] = []
    objects: dict[str, list[KubeObject]] = {}
    for plural in ("ippools", "ipamblocks", "blockaffinities"):
        try:
            objects[plural] = calico_objects(cluster, group, plural)
        except ProbeError as error:
            gaps.append(Gap.of(cluster.region, plural, error))
    blocks = read_blocks(cluster.region, objects.get("ipamblocks", []), objects.get("blockaffinities"))
    pools = [pool for item in objects.get("ippools", ()) if (pool := read_pool(cluster.region, item, blocks))]
    return Addressing(tuple(pools), blocks, tuple(gaps))


def _is_manual(pool: KubeObject) -> bool:
    """Return whether a pod gets an address of the pool only if an annotation asks for one."""
    return pool.get("assignmentMode") == "Manual" or "".join((pool.get("nodeSelector") or "").split()) == "!all()"


def read_pool(region: str, item: KubeObject, blocks: Sequence[IpamBlock] = ()) -> AddressPool | None:
    """Parse an IPPool and apply Calico's defaults; None for IPv6.

    If the cluster's IPAM `blocks` are given, a pool that pods use only by annotation counts as disabled unless it
    contains one of these blocks.
    """
    spec = item["spec"]
    if ":" in spec["cidr"]:
        return None
    # Only Calico's API server rejects a pool with both; a custom resource can have them.
    modes = {kind: mode for kind in ("ipip", "vxlan") if (mode := spec.get(f"{kind}Mode") or "Never") != "Never"}
    encapsulation, mode = "+".join(modes) or "none", next(iter(modes.values()), "Never")
    cidr, load_balancer = IPv4Network(spec["cidr"]), spec.get("allowedUses") == ["LoadBalancer"]
    idle = blocks and _is_manual(spec) and not load_balancer and not any(cidr.overlaps(block.cidr) for block in blocks)
    return AddressPool(
        region=region,
        name=item["metadata"]["name"],
        cidr=cidr,
        disabled=bool(spec.get("disabled") or idle),
        nat_outgoing=bool(spec.get("natOutgoing")),
        encapsulation=encapsulation,
        encapsulation_mode=MODES.get(mode, mode),
        block_size=spec.get("blockSize") or CALICO.block_size,
        load_balancer=load_balancer,
        api_version=api_version_of(item),
        resource_version=item["metadata"].get("resourceVersion", ""),
        export_disabled=bool(spec.get("disableBGPExport")),
    )


def read_blocks(region: str, blocks: list[KubeObject], affinities: list[KubeObject] | None) -> tuple[IpamBlock, ...]:
    """Return a region's IPv4 IPAM blocks: one for each (CIDR, node) in an IPAMBlock or a BlockAffinity object.

    `affinities` is None if they could not be listed. All blocks then count as confirmed. Blocks of LoadBalancer
    addresses have a virtual owner instead of a node, and are omitted.
    """
    claims: dict[tuple[IPv4Network, str], bool] = {}
    for item in affinities or ():
        spec = item["spec"]
        deleted = str(spec.get("deleted", "false")).lower() == "true"
        if ":" not in spec["cidr"] and not deleted and spec.get("type") != VIRTUAL:
            claims[IPv4Network(spec["cidr"]), spec["node"]] = spec.get("state") in (None, "", "confirmed")
    merged: list[IpamBlock] = []
    for item in blocks:
        spec = item["spec"]
        kind, _, owner = (spec.get("affinity") or "").partition(":")
        if ":" in spec["cidr"] or spec.get("deleted") or kind == VIRTUAL:
            continue
        cidr = IPv4Network(spec["cidr"])
        node = owner if kind == "host" else None
        confirmed = node is None or affinities is None or claims.pop((cidr, node), False)
        used = [ordinal for ordinal, allocation in enumerate(spec.get("allocations") or ()) if allocation is not None]
        merged.append(IpamBlock(region, cidr, node, confirmed, tuple(cidr[ordinal] for ordinal in used)))
    merged += (IpamBlock(region, cidr, node, confirmed) for (cidr, node), confirmed in claims.items())
    return tuple(merged)
