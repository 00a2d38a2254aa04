"""Read each Calico node's FIB, network devices and Felix IP sets."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network, summarize_address_range
from typing import Any

from analysis.facts import FilterSet, Forwarding, Gap
from analysis.facts.forwarding import CALICO_BPF_HOSTS
from analysis.facts.shared_rows import (
    MAX_PLAIN_ROWS,
    RowCollector,
    Rows,
)
from kube.cluster import Cluster, KubeObject
from kube.errors import ProbeError
from probes.observers.routing.kernel import observe_kernels
from probes.runtime.calico_api import CONTAINER, calico_node_pods
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbeSet

SET_PREFIX = "cali40"
_BPF_ROUTES = f'set -- /sys/fs/bpf/tc/globals/{CALICO_BPF_HOSTS}*; [ -e "$1" ] && calico-node -bpf routes dump'
SETS_COMMAND = ["/bin/sh", "-c", f"exec 2>/dev/null; ipset save; nft -j list sets; {_BPF_ROUTES}; true"]
"""Felix uses ipset, nftables or BPF maps, depending on its mode, so the other commands may fail."""


def observe_forwarding(mesh: Mesh, probe_set: ProbeSet) -> Forwarding:
    """Read routes and devices through the host network probe pods, and IP sets by exec in calico-node."""
    kernels = observe_kernels(mesh, probe_set)
    sets, gaps = _filter_sets(mesh)
    return replace(kernels, filter_sets=share_members(sets), gaps=(*kernels.gaps, *gaps))


def share_members(sets: Sequence[FilterSet], limit: int = MAX_PLAIN_ROWS) -> Rows[FilterSet]:
    """Return the sets unchanged or, above `limit` members in all, as an empty row per set and a row per member."""
    if sum(len(each.members) for each in sets) <= limit:
        return tuple(sets)
    rows: RowCollector[FilterSet] = RowCollector(lambda row: row.members, limit=0)
    for each in sets:
        rows.add(FilterSet(each.region, each.node, each.name, members) for members in ((), *zip(each.members)))
    return rows.rows()


def _filter_sets(mesh: Mesh) -> tuple[list[FilterSet], list[Gap]]:
    sets: list[FilterSet] = []
    gaps: list[Gap] = []
    pods: list[tuple[str, KubeObject]] = []
    for region, result in mesh.each_region(calico_node_pods):
        if isinstance(result, ProbeError):
            gaps.append(Gap(region, "Felix IP sets", str(result)))
        else:
            pods += ((region, pod) for pod in result)

    def dump_sets(cluster: Cluster, item: tuple[str, KubeObject]) -> str:
        metadata = item[1]["metadata"]
        completed = cluster.exec(metadata["namespace"], metadata["name"], SETS_COMMAND, container=CONTAINER)
        return completed.stdout.decode("utf-8", "replace")

    for (region, pod), output in mesh.each(pods, lambda item: item[0], dump_sets):
        node = pod["spec"]["nodeName"]
        subject = f"node {node}: Felix IP sets"
        if isinstance(output, ProbeError):
            gaps.append(Gap(region, subject, str(output)))
            continue
        try:
            node_sets = [FilterSet(region, node, name, members) for name, members in read_sets(output)]
        except (ValueError, KeyError, TypeError) as error:
            gaps.append(Gap(region, subject, f"cannot parse the ipset or nft output: {error}"))
            continue
        if not node_sets:
            gaps.append(Gap(region, subject, f"no set named {SET_PREFIX}… in ipset or nftables, and no BPF route map"))
        sets += node_sets
    return sets, gaps


def read_sets(output: str) -> list[tuple[str, tuple[IPv4Network, ...]]]:
    """Return (name, members) of Calico's IPv4 sets in the output of `SETS_COMMAND`.

    Raises:
        ValueError: an address or the JSON is malformed.
    """
    members: dict[str, list[IPv4Network]] = {}
    for line in output.splitlines():
        words = line.split()
        if words[:1] == ["create"] and words[1].startswith(SET_PREFIX):
            members.setdefault(words[1], [])
        elif words[:1] == ["add"] and words[1] in members and "," not in words[2]:
            members[words[1]].append(IPv4Network(words[2]))
        elif words[1:3] == ["remote", "host"] and not {"in-pool", "tunneled"} & set(words):  # not a tunnel address
            members.setdefault(CALICO_BPF_HOSTS, []).append(IPv4Network(words[0].removesuffix(":")))
        elif line.startswith("{"):
            for item in json.loads(line).get("nftables", ()):
                nft_set = item.get("set") or {}
                if str(nft_set.get("name", "")).startswith(SET_PREFIX):
                    networks = (_nft_networks(element) for element in nft_set.get("elem") or ())
                    members.setdefault(nft_set["name"], []).extend(network for group in networks for network in group)
    return [(name, tuple(networks)) for name, networks in members.items()]


def _nft_networks(element: Any) -> Iterable[IPv4Network]:
    """Convert an nftables set element (address, prefix or range, optionally wrapped in `elem`) to CIDRs."""
    if isinstance(element, str):
        return [IPv4Network(element)]
    if "elem" in element:
        return _nft_networks(element["elem"]["val"])
    if "prefix" in element:
        return [IPv4Network(f"{element['prefix']['addr']}/{element['prefix']['len']}")]
    if "range" in element:
        first, last = element["range"]
        return summarize_address_range(IPv4Address(first), IPv4Address(last))
    return []  # a concatenation, such as address . port
