"""Identify the CNI that connects a cluster to the others, and read its settings."""

import re
from collections.abc import Callable, Iterable, Sequence
from http import HTTPStatus
from itertools import chain, count
from statistics import mode

from meshproof.cli.draft.cidrs import (
    NODES,
    PODS,
    SERVICES,
    ipv4_cidrs,
    pod_addresses,
    read_node_blocks,
    record_blocks,
    record_cidrs,
)
from meshproof.cli.draft.document import MISSING, assumed, observed
from meshproof.cli.draft.survey import Survey, labels_of
from meshproof.kube.cluster import KubeObject
from meshproof.kube.errors import ProbeError, suppress_status
from meshproof.model.cidr import ADDRESS_BITS, covers, overlaps
from meshproof.model.cni import Cni
from meshproof.model.facts import BgpPeering
from meshproof.model.plan import REFLECTOR_LABEL, BgpTopology
from meshproof.probes.observers.calico.addressing import read_pool
from meshproof.probes.observers.calico.configuration import read_configuration
from meshproof.probes.observers.calico.federation import TYPHA_SELECTOR
from meshproof.probes.observers.cilium.addressing import (
    CLUSTER_POOL,
    encapsulation_of,
    ipam_mode,
    read_addressing,
    read_pools,
)
from meshproof.probes.observers.cilium.api import config_map
from meshproof.probes.observers.cilium.settings import host_aliases
from meshproof.probes.runtime.cni_api import (
    AGENT_SELECTOR,
    calico_group,
    calico_node_pods,
    calico_objects,
    namespace_of_agents,
)
from meshproof.probes.runtime.permissions import CILIUM_CONFIG

_OVERLAYS = {
    "Azure CNI Overlay": ("kubernetes.azure.com/podnetwork-type", "overlay"),
    "Flannel with VXLAN": ("flannel.alpha.coreos.com/backend-type", "vxlan"),
}
"""Pod networks that end at the cluster, with the node label or annotation that identifies each."""

_LABEL_SELECTOR = re.compile(rf"(has\()?{REFLECTOR_LABEL}\b")
_MESH_DOMAIN = ".mesh.cilium.io"
_MAX_NAME_LENGTH = 32


def read_cni(survey: Survey) -> None:
    """Detect a cluster's CNI, and store its settings, pod CIDR and mesh identity in the survey. Raises ProbeError."""
    if _read_calico(survey) or _read_cilium(survey):
        return
    survey.cni["kind"] = observed(Cni.NATIVE.value, "neither Calico networking nor Cilium Cluster Mesh runs")
    survey.problems += (
        f"{name} is not supported: other clusters cannot reach its pod addresses"
        for name, (key, value) in _OVERLAYS.items()
        if value in survey.node_values(key)
    )
    read_node_blocks(survey)


def _read_calico(survey: Survey) -> bool:
    agents = calico_node_pods(survey.cluster)
    if not agents or (backend := _calico_backend(survey, agents[0])) == "none":  # Calico only enforces policy
        return False
    survey.cni |= {
        "kind": observed(Cni.CALICO_BGP.value, "calico-node pods"),
        "namespace": observed(agents[0]["metadata"]["namespace"], "calico-node pods"),
        "typha": observed(bool(survey.labelled(TYPHA_SELECTOR)), "calico-typha pods"),
    }
    # Felix's externalNodesList also has subnets, but it is an allowlist that NET-ROUTE-015 verifies.
    subnets = ipv4_cidrs(survey.node_values("projectcalico.org/IPv4Address"))
    subnets = [subnet for subnet in subnets if subnet.prefixlen < ADDRESS_BITS]
    if all(covers(subnets, address) for address in survey.used[NODES]):
        record_cidrs(survey, NODES, subnets, "the Nodes' projectcalico.org/IPv4Address")
    with survey.reading("Calico's IPPools"):
        _read_pools(survey)
    with survey.reading("Calico's federation"), suppress_status(HTTPStatus.NOT_FOUND):
        _read_federation(survey)
    if backend == "vxlan":
        survey.cni["bgp"] = observed(BgpTopology.NONE.value, "calico-node's networking backend")
    else:
        _read_bgp(survey)
    return True


def _calico_backend(survey: Survey, agent: KubeObject) -> str:
    """Return a calico-node pod's networking backend, "bird", "vxlan" or "none", from its variable or ConfigMap.

    The operator sets the variable; the manifests refer to a ConfigMap.
    """
    variables = {env["name"]: env for container in agent["spec"]["containers"] for env in container.get("env") or ()}
    variable = variables.get("CALICO_NETWORKING_BACKEND", {})
    if source := variable.get("valueFrom", {}).get("configMapKeyRef"):
        with survey.reading("Calico's networking backend"):
            path = f"/api/v1/namespaces/{agent['metadata']['namespace']}/configmaps/{source['name']}"
            return str(survey.cluster.get(path).get("data", {}).get(source["key"], "bird"))
    return str(variable.get("value", "bird"))


def _calico_objects(survey: Survey, plural: str) -> list[KubeObject]:
    return calico_objects(survey.cluster, calico_group(survey.cluster), plural)


def _read_pools(survey: Survey) -> None:
    items = _calico_objects(survey, "ippools")
    survey.disabled_pools = ipv4_cidrs(item["spec"]["cidr"] for item in items if item["spec"].get("disabled"))
    enabled = [
        item
        for item in items
        if not item["spec"].get("disabled") and item["spec"].get("allowedUses") != ["LoadBalancer"]
    ]
    source = "enabled IPPools"
    record_cidrs(survey, PODS, [item["spec"]["cidr"] for item in enabled], source)
    pools, addresses = filter(None, (read_pool("", item) for item in enabled)), pod_addresses(survey)
    if pool := max(pools, key=lambda pool: overlaps(addresses, pool.cidr), default=None):
        survey.region["block_size"] = observed(pool.block_size, source)
        survey.cni["encapsulation"] = observed(pool.encapsulation, source)
        survey.cni["cross_subnet"] = observed(pool.encapsulation_mode == "cross-subnet", source)
        if pool.encapsulation == "vxlan":
            _record_tunnel_port(survey, _felix(survey).get("vxlanPort"), "FelixConfiguration")


def _felix(survey: Survey) -> KubeObject:
    items = _calico_objects(survey, "felixconfigurations")
    return next((config.get("spec") or {} for config in items if config["metadata"]["name"] == "default"), {})


def _record_tunnel_port(survey: Survey, port: str | int | None, source: str) -> None:
    """Record the tunnel's UDP port, unless there is no tunnel or the port is 0, which selects the CNI's default."""
    if survey.cni["encapsulation"].value != "none" and (number := int(port or 0)):
        survey.cni["tunnel_port"] = observed(number, f"{source} in {survey.context}")


def _read_federation(survey: Survey) -> None:
    """Store Calico's federation and WireGuard settings in the survey, if RemoteClusterConfigurations exist.

    Without federation, WireGuard ends at the cluster's border.
    """
    if not (remotes := _calico_objects(survey, "remoteclusterconfigurations")):
        return
    survey.remotes["RemoteClusterConfigurations"] = {remote["metadata"]["name"] for remote in remotes}
    survey.cni["federation"] = observed(True, f"RemoteClusterConfigurations in {survey.context}")
    if (felix := _felix(survey)).get("wireguardEnabled"):
        survey.cni["encryption"] = observed("wireguard", f"FelixConfiguration in {survey.context}")
        if port := felix.get("wireguardListeningPort"):
            survey.cni["wireguard_port"] = observed(port, "FelixConfiguration")


def _read_bgp(survey: Survey) -> None:
    # These remain if the read fails. With neither, a VXLAN mesh would be valid and have no BGP checks.
    survey.region["as_number"] = MISSING
    survey.cni["bgp"] = assumed(BgpTopology.ROUTE_REFLECTORS.value, "the BGP configuration was not read")
    configuration = read_configuration(survey.cluster)
    survey.bgp = configuration
    identity, overrides = configuration.identities[0], configuration.node_overrides
    asns = [override.as_number for override in overrides if override.as_number]
    survey.region["as_number"] = (
        observed(mode(asns), "Node annotations")
        if 2 * len(asns) > len(survey.nodes)
        else observed(identity.as_number, "Calico's default" if identity.has_default_as else "BGPConfiguration")
    )
    # A peering with a router or switch does not keep the next hop.
    peers = {peering.as_number for peering in configuration.peerings if peering.peer_ip and peering.keep_next_hop}
    survey.remotes["BGPPeers"] = {f"AS {asn}" for asn in peers - {None, survey.region["as_number"].value}}
    advertised, source = identity.advertised_service_cidrs, "BGPConfiguration serviceClusterIPs"
    survey.cni["services_routed"] = observed(bool(advertised), source)
    enclosing = [cidr for cidr in advertised if all(used.subnet_of(cidr) for used in survey.used[SERVICES])]
    record_cidrs(survey, SERVICES, enclosing[:1], source)
    reflectors = {
        override.node: override.reflector_cluster_id for override in overrides if override.reflector_cluster_id
    }
    topology = BgpTopology.FULL_MESH if identity.full_node_mesh and not reflectors else BgpTopology.ROUTE_REFLECTORS
    survey.cni["bgp"] = observed(topology.value, "BGPConfiguration and Node annotations")
    if reflectors:
        _record_reflectors(survey, reflectors, configuration.peerings)


def _record_reflectors(survey: Survey, cluster_ids: dict[str, str], peerings: Sequence[BgpPeering]) -> None:
    labelled = {node["metadata"]["name"] for node in survey.nodes if labels_of(node).get(REFLECTOR_LABEL) == "true"}
    awaits_label = not labelled and any(_LABEL_SELECTOR.match(peering.peer_selector or "") for peering in peerings)
    by_label = awaits_label or labelled >= set(cluster_ids)
    selection = {"label": f"{REFLECTOR_LABEL}=true"} if by_label else {"nodes": sorted(cluster_ids)}
    survey.region["route_reflectors"] = observed(selection, "Nodes with a route reflector cluster ID")
    if len(ids := set(cluster_ids.values())) == 1:
        survey.region["cluster_id"] = observed(ids.pop(), "Node annotations")


def _read_cilium(survey: Survey) -> bool:
    agents = [pod for pod in survey.labelled(AGENT_SELECTOR) if pod["spec"].get("hostNetwork")]
    if not agents:
        return False
    config = config_map(survey.cluster, CILIUM_CONFIG)
    chained = config.get("cni-chaining-mode", "none") not in ("", "none", "portmap")
    api_servers = survey.labelled("k8s-app=clustermesh-apiserver")
    is_meshed = encapsulation_of(config) != "none" or api_servers or survey.in_cluster_mesh
    if chained or not is_meshed:
        return False  # the data plane of a cloud's network, as on GKE and AKS
    survey.cni |= {
        "kind": observed(Cni.CILIUM_CLUSTERMESH.value, "Cilium agent pods"),
        "namespace": observed(namespace_of_agents(survey.cluster, agents), "Cilium agent pods"),
        "encapsulation": observed(encapsulation_of(config), CILIUM_CONFIG),
    }
    for encryption in ("wireguard", "ipsec"):
        if config.get(f"enable-{encryption}") == "true":
            survey.cni["encryption"] = observed(encryption, f"{CILIUM_CONFIG} in {survey.context}")
    _record_tunnel_port(survey, config.get("tunnel-port"), CILIUM_CONFIG)
    survey.region["cluster_id"] = observed(int(config.get("cluster-id") or 0), CILIUM_CONFIG)
    survey.region["cluster_name"] = observed(config.get("cluster-name") or "default", CILIUM_CONFIG)
    _read_aliases(survey, [*api_servers[:1], agents[0]])
    if not api_servers:
        survey.notes.append("no pod of clustermesh-apiserver exists; the file assumes that you enable Cluster Mesh")
    _read_cilium_ipam(survey, config)
    return True


def _read_aliases(survey: Survey, pods: Sequence[KubeObject]) -> None:
    survey.aliases = {
        host.removesuffix(_MESH_DOMAIN): ipv4_cidrs(addresses)
        for pod in pods
        for host, addresses in host_aliases(pod).items()
        if host.endswith(_MESH_DOMAIN)
    }
    survey.remotes["Cilium's hostAliases"] = {  # all clusters may be given the same list
        name + _MESH_DOMAIN
        for name, addresses in survey.aliases.items()
        if name != survey.region["cluster_name"].value and not overlaps(survey.used[NODES], *addresses)
    }


def propose_identities(surveys: Sequence[Survey]) -> None:
    """Draft free values for unset or duplicate Cilium cluster names and ids. The regions must be named first."""
    meshed = [survey for survey in surveys if "cluster_name" in survey.region]
    known_as = {survey.context: _names_in_others(survey, meshed) for survey in meshed}
    # Of two clusters with one name, the one that the others know by it keeps it.
    by_claim = sorted(meshed, key=lambda survey: survey.region["cluster_name"].value not in known_as[survey.context])
    _make_distinct(
        by_claim, "cluster_name", "default", lambda survey: _possible_names(survey, known_as[survey.context])
    )
    _make_distinct(meshed, "cluster_id", 0, lambda _: count(1))


def _names_in_others(survey: Survey, surveys: Sequence[Survey]) -> list[str]:
    aliases = (alias for other in surveys for alias in other.aliases.items())
    return [name for name, addresses in aliases if overlaps(survey.used[NODES], *addresses)]


def _possible_names(survey: Survey, known_as: Sequence[str]) -> Iterable[str]:
    region = survey.region["name"].value[-_MAX_NAME_LENGTH:].strip("-")
    return chain(known_as, [region], (f"cluster-{number}" for number in count(1)))


def _make_distinct(
    surveys: Sequence[Survey], key: str, unset: object, candidates: Callable[[Survey], Iterable[object]]
) -> None:
    taken = {unset, *(survey.region[key].value for survey in surveys)}
    owners: dict[object, str] = {}
    for survey in surveys:
        value = survey.region[key].value
        owner = owners.setdefault(value, survey.context)
        if value != unset and owner == survey.context:
            continue
        problem = f"Cilium's {key} is {value}, " + ("which means unset" if value == unset else f"as in {owner}")
        free = next(candidate for candidate in candidates(survey) if candidate not in taken)
        taken.add(free)
        survey.region[key] = assumed(free, f"a free value; {problem}")
        survey.notes.append(f"{problem}; the file assumes {free}")


def _read_cilium_ipam(survey: Survey, config: dict[str, str]) -> None:
    if ipam_mode(config).startswith(CLUSTER_POOL) and (pools := read_pools("", config)):
        ipv6 = config.get("cluster-pool-ipv6-cidr", "").replace(",", " ").split()
        record_cidrs(survey, PODS, [*(pool.cidr for pool in pools), *ipv6], CILIUM_CONFIG)
        survey.region["block_size"] = observed(pools[0].block_size, CILIUM_CONFIG)
        return
    addressing = read_addressing(survey.cluster)
    record_blocks(survey, [block.cidr for block in addressing.blocks], "CiliumNodes")
    if default := [block.cidr.prefixlen for block in addressing.blocks if block.pool == "default"]:
        survey.region["block_size"] = observed(default[0], "the CiliumNodes' pool default")
    if addressing.gaps:
        raise ProbeError("; ".join(gap.error for gap in addressing.gaps))
