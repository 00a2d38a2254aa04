"""Read each Calico node's FIB, network devices and Felix IP sets."""

import json
from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import cache
from ipaddress import IPv4Address, IPv4Network, summarize_address_range
from typing import Any

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.kube.kernel_modules import HAS_IPSET, HAS_NFTABLES
from meshproof.logs import log_unparsed
from meshproof.model.facts import FilterSet, Forwarding, Gap
from meshproof.model.facts.routing import CALICO_BPF_HOSTS
from meshproof.model.facts.shared_rows import Rows
from meshproof.probes.observers.observer import node_results
from meshproof.probes.observers.routing.kernel import observe_kernels
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import CONTAINER, AgentPod, calico_agents
from meshproof.probes.runtime.probe_pods import ProbeSet
from meshproof.probes.runtime.tables import Buckets, SharedTable, collect_rows, reducing_command

SET_PREFIX = "cali40"
BPF_DUMP = "{ calico-node -bpf routes dump || calico component node bpf routes dump; }"
"""The command that prints Felix's BPF routes. From 3.33, the image has only the program `calico`."""

_BPF_ROUTES = f'set -- /sys/fs/bpf/tc/globals/{CALICO_BPF_HOSTS}*; [ -e "$1" ] && {BPF_DUMP}'
_NETFILTER_SETS = f"{HAS_IPSET} && ipset save; {HAS_NFTABLES} && nft -j list sets"
_SETS = f'{{ {_NETFILTER_SETS}; {_BPF_ROUTES}; }} 2>/dev/null | reduce "$known0"'
"""The script that prints Felix's IP sets. It uses ipset, nftables or BPF maps, so the other commands may fail."""


def observe_forwarding(clusters: Clusters, probe_set: ProbeSet) -> Forwarding:
    """Read routes and devices through the host network probe pods, and IP sets by exec in calico-node."""
    kernels = observe_kernels(clusters, probe_set)
    sets, gaps = _filter_sets(clusters)
    return replace(kernels, filter_sets=sets, gaps=(*kernels.gaps, *gaps))


def _filter_sets(clusters: Clusters) -> tuple[Rows[FilterSet], list[Gap]]:
    gaps: list[Gap] = []
    agents = [
        agent for found in clusters.observe_regions(calico_agents, gaps, "Felix IP sets").values() for agent in found
    ]
    shared = {region: SharedTable[FilterSet]() for region in clusters.regions}
    row = cache(FilterSet)  # nft prints all sets in one line, which no two nodes have in common

    def read_node(cluster: Cluster, agent: AgentPod) -> Buckets[FilterSet]:
        def parse(bucket: str) -> Iterator[FilterSet]:
            return (
                row(region, "", name, member) for name, members in read_sets(bucket) for member in ((), *zip(members))
            )

        region, metadata = agent.region, agent.pod["metadata"]
        known = shared[region].known()
        command, stdin = reducing_command(_SETS, [known])
        completed = cluster.exec(metadata["namespace"], metadata["name"], command, stdin=stdin, container=CONTAINER)
        try:
            buckets = shared[region].read(known, completed.stdout.decode("utf-8", "replace"), parse)
        except (ValueError, KeyError, TypeError) as error:
            log_unparsed("ipset or nft", completed.stdout, error)
            raise ProbeError(f"cannot parse the ipset or nft output: {error}") from error
        if not any(buckets):
            raise ProbeError(f"no set named {SET_PREFIX}… in ipset or nftables, and no BPF route map")
        return buckets

    tables = node_results(clusters.each(agents, lambda agent: agent.region, read_node), gaps, "Felix IP sets")
    sets = [((agent.region, agent.node), table) for agent, table in tables]
    return collect_rows(sets, lambda ip_set: (ip_set.name, ip_set.members)), gaps


def read_sets(output: str) -> list[tuple[str, tuple[IPv4Network, ...]]]:
    """Return (name, members) of Calico's IPv4 IP sets, from the combined output of `ipset`, `nft` and `calico-node`.

    Raises:
        ValueError: an address or the JSON is malformed.
    """
    members: dict[str, list[IPv4Network]] = {}
    for line in output.splitlines():
        words = line.split()
        if words[:1] == ["create"] and words[1].startswith(SET_PREFIX):
            members.setdefault(words[1], [])
        elif words[:1] == ["add"] and words[1].startswith(SET_PREFIX) and "," not in words[2]:
            members.setdefault(words[1], []).append(IPv4Network(words[2]))
        elif words[1:3] == ["remote", "host"] and not {"in-pool", "tunneled"} & set(words):  # not a tunnel address
            members.setdefault(CALICO_BPF_HOSTS, []).append(IPv4Network(words[0].removesuffix(":")))
        elif line.startswith("{"):
            for entry in json.loads(line).get("nftables", ()):
                nft_set = entry.get("set") or {}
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
