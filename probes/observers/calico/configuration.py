"""Read Calico's cross-cluster configuration: BGPConfiguration, BGPPeers, node annotations and Felix settings."""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network

from meshproof.analysis.routing.calico_objects import REFLECTOR_ANNOTATION
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ProbeError
from meshproof.logs import ignore_errors
from meshproof.model.facts import BgpFilter, BgpFilterRule, BgpPeering, MeshConfiguration, MeshIdentity, NodeOverride
from meshproof.probes.observers.observer import merge_regions
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import api_version_of, calico_group, calico_node_pods, calico_objects
from meshproof.probes.runtime.probe_pods import ProbeSet

DEFAULT_AS = 64512
AS_ANNOTATION = "projectcalico.org/ASNumber"
TUNNEL_SOURCES_VARIABLE = "FELIX_EXTERNALNODESCIDRLIST"


def observe_configuration(clusters: Clusters, _probe_set: ProbeSet) -> MeshConfiguration:
    """Read the BGP settings, node overrides and BGPPeers of every region."""
    return merge_regions(clusters, MeshConfiguration, read_configuration, "mesh configuration")


def read_configuration(cluster: Cluster) -> MeshConfiguration:
    """Read one cluster's BGP and Felix settings and its IPv4 BGPPeers. Raises ProbeError."""
    try:
        return _observe(cluster)
    except ValueError as error:
        raise ProbeError(f"{cluster.region}: Calico's configuration has a malformed ASN or address: {error}") from error


def _observe(cluster: Cluster) -> MeshConfiguration:
    group = calico_group(cluster)
    nodes = cluster.items("/api/v1/nodes")
    felix = calico_objects(cluster, group, "felixconfigurations")
    environment = felix_environment(calico_node_pods(cluster))
    bgp = calico_objects(cluster, group, "bgpconfigurations")
    identity = replace(
        read_identity(cluster.region, _default_spec(bgp), _default_spec(felix), environment),
        has_bgp_configuration=any(item["metadata"]["name"] == "default" for item in bgp),
        api_version=api_version_of(next(iter(felix + bgp), {})),
        bgp_resource_version=_default_resource_version(bgp),
        felix_resource_version=_default_resource_version(felix),
    )
    if not environment.get(TUNNEL_SOURCES_VARIABLE):  # it takes precedence over every object
        identity = replace(identity, node_tunnel_sources=tuple(read_node_tunnel_sources(felix)))
    overrides = (override for node in nodes if (override := read_override(cluster.region, node)))
    peers = calico_objects(cluster, group, "bgppeers")
    peerings = tuple(
        read_peering(cluster.region, item)
        for item in peers
        if (item["spec"].get("peerIP") or "").count(":") <= 1 and not item["spec"].get("localWorkloadSelector")
    )
    if len(peerings) < len(peers):
        identity = replace(identity, incomplete_fields=(*identity.incomplete_fields, "asNumber"))
    used = {name for peering in peerings for name in peering.filters}
    filters = _read_filters(cluster, group, used) if used else ()
    return MeshConfiguration((identity,), tuple(overrides), peerings, filters=filters)


def _read_filters(cluster: Cluster, group: str, names: set[str]) -> tuple[BgpFilter, ...]:
    with ignore_errors(f"reading the BGPFilters of {cluster.region}", ProbeError, ValueError):
        items = calico_objects(cluster, group, "bgpfilters")
        return tuple(read_filter(cluster.region, item) for item in items if item["metadata"]["name"] in names)
    return ()


def read_filter(region: str, item: KubeObject) -> BgpFilter:
    """Parse the IPv4 rules of a BGPFilter. Raises ValueError for a malformed CIDR."""
    spec = item.get("spec") or {}
    return BgpFilter(
        region=region,
        name=item["metadata"]["name"],
        imports=tuple(map(_read_filter_rule, spec.get("importV4") or ())),
        exports=tuple(map(_read_filter_rule, spec.get("exportV4") or ())),
    )


def _read_filter_rule(rule: KubeObject) -> BgpFilterRule:
    lengths = rule.get("prefixLength") or {}
    return BgpFilterRule(
        accept=rule.get("action") == "Accept",
        cidr=IPv4Network(rule["cidr"], strict=False) if rule.get("cidr") else None,
        operator=rule.get("matchOperator") or "In",
        lengths=(lengths.get("min", 0), lengths.get("max", 32)),
        conditional=bool(rule.keys() - {"action", "cidr", "matchOperator", "prefixLength", "operations"}),
    )


def read_identity(region: str, bgp: KubeObject, felix: KubeObject, environment: dict[str, str]) -> MeshIdentity:
    """Parse a cluster's ASN, node mesh, advertised CIDRs and accepted tunnel sources, with Calico's defaults.

    `bgp` and `felix` are the specs of the default BGPConfiguration and FelixConfiguration ({} if absent). `environment`
    holds calico-node's FELIX_ variables, which take precedence.
    """
    override = environment.get(TUNNEL_SOURCES_VARIABLE)
    sources = override.split(",") if override else felix.get("externalNodesList") or []
    if override and override.lower() == "none":  # Felix's notation for an empty value
        sources = []
    is_incomplete = {
        "serviceClusterIPs": any(":" in entry.get("cidr", "") for entry in bgp.get("serviceClusterIPs") or ()),
        "externalNodesList": bool(override) or any(":" in source for source in sources),
    }
    return MeshIdentity(
        region=region,
        as_number=parse_asn(bgp.get("asNumber")) or DEFAULT_AS,
        has_default_as=not parse_asn(bgp.get("asNumber")),
        full_node_mesh=bgp.get("nodeToNodeMeshEnabled", True),
        advertised_service_cidrs=_advertised(bgp, "serviceClusterIPs"),
        accepted_tunnel_sources=_parse_cidrs(sources),
        advertised_external_cidrs=_advertised(bgp, "serviceLoadBalancerIPs", "serviceExternalIPs"),
        program_cluster_routes=bgp.get("programClusterRoutes") or "",
        incomplete_fields=tuple(name for name in is_incomplete if is_incomplete[name]),
        tunnel_sources_variable=TUNNEL_SOURCES_VARIABLE if override else "",
    )


def read_node_tunnel_sources(items: Iterable[KubeObject]) -> Iterator[tuple[str, tuple[IPv4Network, ...]]]:
    """Yield (node, `externalNodesList`) for each FelixConfiguration `node.NAME` that sets this field."""
    for item in items:
        name, sources = item["metadata"]["name"], (item.get("spec") or {}).get("externalNodesList")
        if name.startswith("node.") and sources:
            yield name.removeprefix("node."), _parse_cidrs(sources)


def _advertised(bgp: KubeObject, *fields: str) -> tuple[IPv4Network, ...]:
    return _parse_cidrs([entry.get("cidr", "") for field in fields for entry in bgp.get(field) or ()])


def read_override(region: str, node: KubeObject) -> NodeOverride | None:
    """Parse a node's ASN and route reflector annotations; None if it has neither."""
    annotations = node["metadata"].get("annotations") or {}
    asn, cluster_id = parse_asn(annotations.get(AS_ANNOTATION)), annotations.get(REFLECTOR_ANNOTATION)
    if asn is None and not cluster_id:
        return None
    return NodeOverride(region, node["metadata"]["name"], asn, cluster_id)


def read_peering(region: str, item: KubeObject) -> BgpPeering:
    """Parse a BGPPeer, dropping any port in `peerIP`."""
    spec = item["spec"]
    peer = (spec.get("peerIP") or "").strip()
    address = peer.rsplit(":", 1)[0] if peer.count(":") == 1 else peer
    secret = (spec.get("password") or {}).get("secretKeyRef") or {}
    return BgpPeering(
        region=region,
        name=item["metadata"]["name"],
        node=spec.get("node") or None,
        node_selector=spec.get("nodeSelector") or None,
        peer_ip=IPv4Address(address) if address and ":" not in address else None,
        peer_selector=spec.get("peerSelector") or None,
        as_number=parse_asn(spec.get("asNumber")),
        keep_next_hop=bool(spec.get("keepOriginalNextHop")) or spec.get("nextHopMode") == "Keep",
        authenticated=bool(secret),
        secret_ref=(secret.get("name", ""), secret.get("key", "")) if secret else None,
        filters=tuple(spec.get("filters") or ()),
        resource_version=item["metadata"].get("resourceVersion", ""),
    )


def parse_asn(value: object) -> int | None:
    """Parse an ASN in asplain or asdot notation (RFC 5396); None if it is 0 or unset."""
    text = str(value or "").strip()
    if "." in text:
        high, low = text.split(".")
        return int(high) * 65536 + int(low)
    return int(text) or None if text else None


def felix_environment(pods: list[KubeObject]) -> dict[str, str]:
    """Return calico-node's FELIX_ variables by uppercase name. One pod represents the DaemonSet."""
    variables: dict[str, str] = {}
    for pod in pods[:1]:
        for container in pod["spec"]["containers"]:
            for variable in container.get("env") or ():
                if variable["name"].upper().startswith("FELIX_") and "value" in variable:
                    variables[variable["name"].upper()] = variable["value"]
    return variables


def _default_spec(items: list[KubeObject]) -> KubeObject:
    return next((item.get("spec") or {} for item in items if item["metadata"]["name"] == "default"), {})


def _default_resource_version(items: list[KubeObject]) -> str:
    versions = {item["metadata"]["name"]: item["metadata"].get("resourceVersion", "") for item in items}
    return str(versions.get("default", ""))


def _parse_cidrs(texts: list[str]) -> tuple[IPv4Network, ...]:
    return tuple(IPv4Network(text.strip(), strict=False) for text in texts if text.strip() and ":" not in text)
