"""Collect TigeraStatus objects, Calico workloads and each node's tunnel settings."""

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import partial
from http import HTTPStatus

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import suppress_status
from meshproof.model.availability import quoted
from meshproof.model.cni import CALICO, VXLAN_PORT
from meshproof.model.facts import AddressPool, Component, Components, Datapath, Gap, NetworkDevice
from meshproof.model.fleet import Capability
from meshproof.probes.observers.calico.addressing import read_pool
from meshproof.probes.observers.calico.configuration import felix_environment
from meshproof.probes.observers.control_plane.workloads import read_workload
from meshproof.probes.observers.routing.kernel import NO_TABLE, observe_kernels
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import calico_agents, calico_group, calico_namespace, calico_objects
from meshproof.probes.runtime.permissions import OPERATOR_GROUP
from meshproof.probes.runtime.probe_pods import ProbeSet

TUNNELS = {("vxlan", "vxlan.calico"): "vxlan", ("ipip", "tunl0"): "ipip"}
"""The encapsulation of Calico's tunnel interfaces, by (link kind, name)."""

DEFAULT_VNI = 4096

FOREIGN_DEVICE = re.compile(r"flannel[.-]|cni0$|cilium_|lxc|weave|kube-bridge$|antrea-|ovn|genev_sys_|eni[0-9a-f]{11}$")


def observe_components(clusters: Clusters, probe_set: ProbeSet) -> Components:
    """Read Calico's health and workloads from the API servers, and the nodes' interfaces through probe pods, if any."""
    components: list[Component] = []
    pools: dict[str, list[AddressPool]] = {}
    gaps: list[Gap] = []
    for region, result in clusters.observe_regions(_observe, gaps, "Calico's components").items():
        components += result[0]
        pools[region] = result[1]
    by_region = clusters.observe_regions(partial(_configured_datapaths, pools), gaps, "calico-node's settings")
    configured = tuple(datapath for datapaths in by_region.values() for datapath in datapaths)
    if Capability.NODE_PROBES not in clusters.fleet.effective_capabilities:
        return Components(tuple(components), configured, tuple(gaps), configured_only=True)
    kernels = observe_kernels(clusters, probe_set, NO_TABLE)
    by_node: defaultdict[tuple[str, str], list[NetworkDevice]] = defaultdict(list)
    for link in kernels.links:
        by_node[link.region, link.node].append(link)
    datapaths = [read_datapath(region, node, links, pools.get(region)) for (region, node), links in by_node.items()]
    return Components(tuple(components), tuple(datapaths), (*gaps, *kernels.gaps), configured=configured)


def _configured_datapaths(pools: Mapping[str, list[AddressPool]], cluster: Cluster) -> list[Datapath]:
    if not pools.get(cluster.region):
        return []
    agents = calico_agents(cluster)
    datapaths = [configured_datapath(cluster.region, agent.node, pools[cluster.region]) for agent in agents]
    if all(datapath.encapsulation != "vxlan" for datapath in datapaths):
        return datapaths
    items = calico_objects(cluster, calico_group(cluster), "felixconfigurations")
    specs = {item["metadata"]["name"]: item.get("spec") or {} for item in items}
    return [with_vxlan_settings(datapath, specs, agent.pod) for datapath, agent in zip(datapaths, agents, strict=True)]


def with_vxlan_settings(datapath: Datapath, specs: Mapping[str, KubeObject], pod: KubeObject) -> Datapath:
    """Return `datapath` with the node's VXLAN port and VNI added.

    The environment of the calico-node `pod` takes precedence over the FelixConfigurations, and those over the defaults.
    `specs` has the FelixConfigurations' specs by name.
    """
    spec = {**specs.get("default", {}), **specs.get(f"node.{datapath.node}", {})}
    environment = felix_environment([pod])

    def read(key: str, default: int) -> int | None:
        value = str(environment.get(f"FELIX_{key.upper()}") or spec.get(key) or default)
        return int(value) if value.isdecimal() else None

    return replace(datapath, port=read("vxlanPort", VXLAN_PORT), vni=read("vxlanVNI", DEFAULT_VNI))


def _observe(cluster: Cluster) -> tuple[list[Component], list[AddressPool]]:
    components = [read_tigera_status(cluster.region, item) for item in _tigera_statuses(cluster)]
    namespace = calico_namespace(cluster) or CALICO.namespace
    for plural, name in CALICO.workload_resources:
        with suppress_status(HTTPStatus.NOT_FOUND):  # Typha is optional, for example; MESH-CP-001 compares the clusters
            item = cluster.get(f"/apis/apps/v1/namespaces/{namespace}/{plural}/{name}")
            components.append(read_workload(cluster.region, plural, item))
    items = calico_objects(cluster, calico_group(cluster), "ippools")
    return components, [pool for item in items if (pool := read_pool(cluster.region, item))]


def _tigera_statuses(cluster: Cluster) -> list[KubeObject]:
    """List the TigeraStatus objects, which exist only in operator installations."""
    with suppress_status(HTTPStatus.NOT_FOUND):
        return cluster.items(f"/apis/{OPERATOR_GROUP}/v1/tigerastatuses")
    return []


def read_tigera_status(region: str, item: KubeObject) -> Component:
    """Convert a TigeraStatus, which is healthy if it is Available and neither Progressing nor Degraded."""
    conditions = {entry["type"]: entry for entry in (item.get("status") or {}).get("conditions") or ()}
    states = {kind: condition.get("status") for kind, condition in conditions.items()}
    messages = (
        f"{kind}: {quoted(conditions[kind].get('message') or conditions[kind].get('reason', ''))}"
        for kind in ("Degraded", "Progressing")
        if states.get(kind) == "True"
    )
    available = states.get("Available") == "True"
    return Component(
        region=region,
        name=f"tigerastatus/{item['metadata']['name']}",
        healthy=available and "True" not in (states.get("Progressing"), states.get("Degraded")) if conditions else None,
        message="; ".join(messages) or ("" if available else "not Available"),
        progressing=states.get("Progressing") == "True" and states.get("Degraded") != "True",
    )


def configured_datapath(region: str, node: str, pools: list[AddressPool]) -> Datapath:
    """Return a node's routing mode and encapsulation according to its cluster's IP pools. `pools` is not empty."""
    encapsulation = min(pools, key=lambda pool: (pool.disabled, pool.encapsulation == "none")).encapsulation
    routing = "native" if encapsulation == "none" else "tunnel"
    return replace(read_datapath(region, node, (), pools), routing=routing, encapsulation=encapsulation)


def read_datapath(region: str, node: str, links: Iterable[NetworkDevice], pools: list[AddressPool] | None) -> Datapath:
    """Derive a node's datapath from the tunnel interface that is up and used by a pool, preferring enabled pools.

    `tunl0` stays up after IP-in-IP is disabled. If the pools are unknown (None), any tunnel that is up counts.
    """
    devices = list(links)
    up = {link.kind: link for link in devices if (link.kind, link.name) in TUNNELS and link.up}
    used = [pool.encapsulation for pool in sorted(pools, key=lambda pool: pool.disabled)] if pools else list(up)
    tunnel = next((up[kind] for kind in used if kind in up), None)
    return Datapath(
        region=region,
        node=node,
        routing="tunnel" if tunnel else "native",
        encapsulation=TUNNELS[tunnel.kind, tunnel.name] if tunnel else "none",
        port=tunnel.port if tunnel else None,
        vni=tunnel.vni if tunnel else None,
        foreign_devices=tuple(sorted(link.name for link in devices if FOREIGN_DEVICE.match(link.name))),
        masquerades=any(pool.nat_outgoing for pool in pools if not pool.disabled) if pools is not None else None,
        not_masqueraded=tuple(pool.cidr for pool in pools or ()),
    )
