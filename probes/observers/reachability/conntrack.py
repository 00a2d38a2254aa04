"""Collect the fact family "conntrack": the connection tables of netfilter and of Cilium."""

from collections.abc import Iterator, Mapping
from datetime import timedelta

from meshproof.analysis.parsers.cilium import parse_conntrack_sizes, parse_duration_setting, parse_map_pressure
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ExecFailed
from meshproof.model.changes import Dependency
from meshproof.model.cni import Cni
from meshproof.model.facts import Conntrack, ConntrackTable
from meshproof.model.facts.quality import DataPlane
from meshproof.model.fleet import Capability
from meshproof.probes.observers.cilium.api import STATUS, CliOutput, find_agent, query_agent
from meshproof.probes.observers.data_plane import read_data_planes
from meshproof.probes.observers.observer import Phase, node_results, observer
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import run_operation
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.permissions import agent_exec_rules
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet

AGENT_TIMEOUT = timedelta(seconds=20)
SYSCTLS = ("count", "max", "tcp_timeout_established", "tcp_loose")

CILIUM_COMMANDS = STATUS | {
    # The agent counts the entries every 30 s. `bpf ct list` would format each of up to millions.
    "pressure": '"$cilium" metrics list -p bpf_map_pressure -o json',
    "timeout": '"$cilium" config get CTMapEntriesTimeoutTCP',
    "service_timeout": '"$cilium" config get CTMapEntriesTimeoutSVCTCP',
}


@observer("conntrack", phase=Phase.IMMEDIATE, rbac=agent_exec_rules, depends_on=Dependency.NETWORK)
def observe_conntrack(clusters: Clusters, probe_set: ProbeSet) -> Conntrack:
    """Read the connection tables of every node that has a host network probe pod."""
    fleet, hosts, gaps = clusters.fleet, probe_set.on_hosts(), list(probe_set.gaps)
    planes = clusters.observe_regions(read_data_planes, gaps, "the nodes' data planes")
    results = clusters.each_agent(hosts, _read_netfilter)
    netfilter = [table for _, table in node_results(results, gaps, "conntrack")]
    tables = [table for table in netfilter if table]
    if fleet.plan.cni is Cni.CILIUM_CLUSTERMESH and Capability.CNI_AGENTS in fleet.effective_capabilities:
        maps = clusters.each(hosts, lambda pod: pod.region, _read_cilium)
        tables += (table for _, found in node_results(maps, gaps, "Cilium's connection maps") for table in found)
    return Conntrack(
        tables=tuple(tables),
        untracked=netfilter.count(None),
        gaps=tuple(gaps),
        data_planes=tuple(
            (*pod.node_key, planes.get(pod.region, {}).get(pod.node, DataPlane.UNKNOWN)) for pod in hosts
        ),
    )


def _read_netfilter(cluster: Cluster, pod: ProbePod) -> ConntrackTable | None:
    """Read the size, limit and timeout of a node's conntrack table; None without the module. Raises ProbeError."""
    read = ops.read(files=[f"/proc/sys/net/netfilter/nf_conntrack_{name}" for name in SYSCTLS])
    contents = run_operation(cluster, pod, read, within=AGENT_TIMEOUT)["contents"]
    if not any(contents):
        return None
    if not all(contents):
        raise ExecFailed("some of its sysctls cannot be read")
    entries, limit, timeout, loose = map(int, filter(None, contents))
    return ConntrackTable(pod.region, pod.node, entries, limit, timeout, bool(loose))


def _read_cilium(cluster: Cluster, pod: ProbePod) -> list[ConntrackTable]:
    outputs = query_agent(cluster, find_agent(cluster, pod.node), CILIUM_COMMANDS, AGENT_TIMEOUT)
    return list(cilium_tables(pod.region, pod.node, outputs))


def cilium_tables(region: str, node: str, outputs: Mapping[str, CliOutput]) -> Iterator[ConntrackTable]:
    """Yield the size and usage of Cilium's BPF conntrack maps from `CILIUM_COMMANDS` output. Raises ExecFailed.

    Cilium reports no pressure metric for an empty map.
    """
    pressure = outputs["pressure"].read(parse_map_pressure)
    if "ct4_global" not in pressure:
        raise ExecFailed("the agent does not report cilium_bpf_map_pressure for ct4_global")
    timeout = min(outputs[name].read(parse_duration_setting) for name in ("timeout", "service_timeout"))
    for name, size in outputs["status"].read(parse_conntrack_sizes).items():
        if name in pressure:
            entries = round(pressure[name] * size)
            yield ConntrackTable(region, node, entries, size, int(timeout.total_seconds()), loose=True, bpf_map=name)
