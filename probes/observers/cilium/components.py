"""Collect Cilium workloads, agent health and each node's datapath settings."""

import re
from collections.abc import Iterable, Sequence

from meshproof.analysis.parsers.cilium import AgentStatus, parse_status
from meshproof.analysis.parsers.images import image_tag
from meshproof.kube.cluster import Cluster
from meshproof.kube.objects import is_ready
from meshproof.model.cni import CILIUM, CILIUM_VXLAN_PORT, GENEVE_PORT
from meshproof.model.facts import Component, Components, Datapath, Gap, NetworkDevice
from meshproof.model.fleet import Capability
from meshproof.model.formatting import grouped
from meshproof.probes.observers.cilium.addressing import encapsulation_of
from meshproof.probes.observers.cilium.api import STATUS, all_agents, config_map, query_agents
from meshproof.probes.observers.control_plane.workloads import observe_workload
from meshproof.probes.observers.observer import node_results
from meshproof.probes.observers.routing.kernel import NO_TABLE, observe_kernels
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import AgentPod, cilium_namespace
from meshproof.probes.runtime.permissions import CILIUM_CONFIG
from meshproof.probes.runtime.probe_pods import ProbeSet

DEFAULT_TUNNEL_PORTS = {"vxlan": CILIUM_VXLAN_PORT, "geneve": GENEVE_PORT}
HEALTHY_STATES = ("Ok", "Disabled")
FOREIGN_DEVICE = re.compile(
    r"flannel[.-]|cni0$|cbr0$|cali|vxlan\.calico$|vxlan-v6\.calico$|tunl0$|weave|kube-bridge$|antrea-|ovn|ovs-system$"
)
"""Interfaces of other CNI plugins. `tunl0` counts only if it is up: the kernel creates one in every namespace."""


def observe_components(clusters: Clusters, probe_set: ProbeSet) -> Components:
    """Read workloads and cilium-config and, if the tier allows, each agent's status and each node's interfaces."""
    components: list[Component] = []
    configs: dict[str, dict[str, str]] = {}
    gaps: list[Gap] = []
    for region, result in clusters.observe_regions(_observe, gaps, "Cilium's components").items():
        workloads, configs[region] = result
        components += workloads
    agents, agent_gaps = all_agents(clusters, "agent status")
    gaps += agent_gaps
    allowed = clusters.fleet.effective_capabilities
    statuses: list[tuple[AgentPod, AgentStatus]] = []
    if Capability.CNI_AGENTS in allowed:
        results = query_agents(clusters, agents, STATUS, lambda outputs: outputs["status"].read(parse_status))
        statuses += node_results(results, gaps, "agent status")
        components += (read_agent(agent, status) for agent, status in statuses)
    else:
        components += map(read_agent_pod, agents)
    configured = tuple(configured_datapath(agent, configs[agent.region]) for agent in agents if agent.region in configs)
    if Capability.NODE_PROBES not in allowed:
        return Components(tuple(components), configured, tuple(gaps), configured_only=True)
    kernels = observe_kernels(clusters, probe_set, table=NO_TABLE)
    links = grouped(((link.region, link.node), link) for link in kernels.links)
    datapaths = (
        read_datapath(agent, status, configs[agent.region], links[agent.region, agent.node])
        for agent, status in statuses
        if (agent.region, agent.node) in links and agent.region in configs
    )
    return Components(tuple(components), tuple(datapaths), (*gaps, *kernels.gaps), configured=configured)


def _observe(cluster: Cluster) -> tuple[list[Component], dict[str, str]]:
    namespace = cilium_namespace(cluster)
    workloads = [observe_workload(cluster, namespace, plural, name) for plural, name in CILIUM.workload_resources]
    return workloads, config_map(cluster, CILIUM_CONFIG)


def read_agent(agent: AgentPod, status: AgentStatus) -> Component:
    """Return a Cilium agent's health and version from its status. Failing controllers appear only in the message."""
    messages = [f"{status.state}: {status.message}", *status.failing]
    return Component(
        region=agent.region,
        name="cilium-agent",
        node=agent.node,
        healthy=status.state in HEALTHY_STATES,
        version=status.version or _image_version(agent),
        message="; ".join(messages),
    )


def read_agent_pod(agent: AgentPod) -> Component:
    """Return a Cilium agent's health and version from its Pod object. It counts as healthy if the pod is Ready.

    Ready means healthy, because the readiness probe asks the agent for the state that `cilium-dbg status` prints.
    """
    ready = is_ready(agent.pod)
    return Component(
        region=agent.region,
        name="cilium-agent",
        node=agent.node,
        healthy=ready,
        version=_image_version(agent),
        message="" if ready else "the pod is not Ready",
    )


def _image_version(agent: AgentPod) -> str:
    tags = (image_tag(container["image"]) for container in agent.pod["spec"]["containers"])
    return next(tags, "").removeprefix("v")


def configured_datapath(agent: AgentPod, config: dict[str, str]) -> Datapath:
    """Return a node's datapath as set in cilium-config.

    The running agent may use other settings, because it reads cilium-config only at startup.
    """
    encapsulation = encapsulation_of(config)
    encryption = next((kind for kind in ("wireguard", "ipsec") if config.get(f"enable-{kind}") == "true"), "none")
    if encapsulation == "none":
        return Datapath(agent.region, agent.node, "native", encapsulation, encryption=encryption)
    port = int(config.get("tunnel-port") or 0) or DEFAULT_TUNNEL_PORTS.get(encapsulation)
    return Datapath(agent.region, agent.node, "tunnel", encapsulation, port, encryption=encryption)


def read_datapath(
    agent: AgentPod, status: AgentStatus, config: dict[str, str], links: Sequence[NetworkDevice]
) -> Datapath:
    """Derive a node's datapath from the agent's status (1.16 and later), or else from cilium-config.

    The UDP port and the VNI come from the tunnel interface.
    """
    configured_mode = encapsulation_of(config)
    routing = status.routing or ("native" if configured_mode == "none" else "tunnel")
    encapsulation = "none" if routing == "native" else status.encapsulation or configured_mode
    device = next((link for link in links if link.name == f"cilium_{encapsulation}"), None)
    return Datapath(
        region=agent.region,
        node=agent.node,
        routing=routing,
        encapsulation=encapsulation,
        port=device.port if device else None,
        vni=(device.vni or None) if device else None,
        foreign_devices=tuple(find_foreign_devices(links)),
        masquerades=status.masquerades,
        not_masqueraded=status.not_masqueraded,
    )


def find_foreign_devices(links: Iterable[NetworkDevice]) -> Iterable[str]:
    """Return the names of the interfaces that belong to other CNI plugins."""
    return (link.name for link in links if FOREIGN_DEVICE.match(link.name) and (link.up or link.name != "tunl0"))
