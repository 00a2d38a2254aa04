"""CoreDNS stub zones: each cluster forwards the database namespaces of the others to their DNS."""

import hashlib
import json
import re

from meshproof.analysis.dns.coredns import MAX_UPSTREAMS, trace_query
from meshproof.analysis.dns.stub_zones import (
    CUSTOM_CONFIG_MAP,
    LABELS,
    NODE_PORT,
    imports_custom_blocks,
    node_port_service,
    server_block,
)
from meshproof.analysis.dns.zones import zone_of
from meshproof.analysis.formation.members import database_of
from meshproof.analysis.parsers.corefile import parse_corefile
from meshproof.model.plan import CLUSTER_DOMAIN, RegionPlan
from meshproof.provision.addons.cluster import AddonCluster, Installation
from meshproof.provision.addons.manifests import Manifest, manifest
from meshproof.provision.errors import ProvisionError

NAMESPACE = "kube-system"

_BEGIN, _END = "# BEGIN meshproof\n", "# END meshproof\n"


def install(cluster: AddonCluster) -> None:
    """Add the stub zones, and run at least two CoreDNS pods on different nodes (NET-DNS-014). Raises ProvisionError."""
    config = cluster.get("configmap", "coredns", "-n", NAMESPACE)
    deployment = cluster.get("deployment", "coredns", "-n", NAMESPACE)
    if not config or not deployment:
        raise ProvisionError(
            f"there is no ConfigMap and Deployment coredns in {NAMESPACE}",
            remedy="configure the stub zones yourself and list dns in addons.skip",
        )
    zones = stub_zones(cluster.installation, cluster.region) + alias_zone(config["data"]["Corefile"], cluster.region)
    own_zone = manifest("v1", "Namespace", database_of(cluster.plan).namespace(cluster.region.name))
    services = [] if cluster.plan.services_routed else [_node_port_service()]
    cluster.apply([own_zone, config_map(config["data"]["Corefile"], zones), *services])
    patch = _deployment_patch(deployment["spec"]["replicas"], zones)
    cluster.kubectl("patch", "deployment", "coredns", "-n", NAMESPACE, "--patch", json.dumps(patch))
    cluster.wait_for_rollout(NAMESPACE, "deployment/coredns")


def stub_zones(installation: Installation, region: RegionPlan) -> str:
    """Return a CoreDNS server block for each other region, which forwards that region's zone to its DNS servers.

    The upstream is its kube-dns ClusterIP if Service CIDRs are routed, and otherwise its NodePort on some nodes.
    """
    plan, blocks = installation.plan, []
    for other in plan.others(region.name):
        node_ports = [f"{node.address}:{NODE_PORT}" for node in installation.nodes[other.name][:MAX_UPSTREAMS]]
        upstreams = [str(other.dns_address)] if plan.services_routed else node_ports
        blocks.append(server_block(zone_of(plan, other.name), upstreams))
    return "".join(blocks)


def alias_zone(corefile: str, region: RegionPlan) -> str:
    """Return a CoreDNS server block for the region's `cluster_domain` if the cluster has another domain, or else ""."""
    parsed = parse_corefile([("coredns/Corefile", _without_stub_zones(corefile))])
    plugin, domain = trace_query(parsed, region.api_service_name).authority, region.cluster_domain
    if domain == CLUSTER_DOMAIN or (plugin and plugin.name == "kubernetes"):
        return ""
    return f"{domain}:53 {{\n    errors\n    kubernetes {domain}\n}}\n"


def _without_stub_zones(corefile: str) -> str:
    return re.sub(f"{_BEGIN}.*?{_END}", "", corefile, flags=re.DOTALL).rstrip()


def config_map(corefile: str, zones: str) -> Manifest:
    """Build the ConfigMap that adds the server blocks `zones` to CoreDNS.

    It is `coredns-custom` on k3s and AKS, which overwrite changes to their Corefile, and otherwise `coredns`.

    Raises:
        ProvisionError: the Corefile has one of the zones already; CoreDNS would not start with it twice.
    """
    rest = _without_stub_zones(corefile)
    for zone in re.findall(r"^(\S+):53", zones, re.MULTILINE):
        if re.search(rf"^\s*{re.escape(zone)}\b", rest, re.MULTILINE):
            raise ProvisionError(
                f"the Corefile already has a server block for {zone}", remedy="remove it, or list dns in addons.skip"
            )
    if imports_custom_blocks(corefile):
        return manifest("v1", "ConfigMap", CUSTOM_CONFIG_MAP, NAMESPACE, data={"meshproof.server": zones})
    return manifest("v1", "ConfigMap", "coredns", NAMESPACE, data={"Corefile": f"{rest}\n{_BEGIN}{zones}{_END}"})


def _node_port_service() -> Manifest:
    service = node_port_service(NAMESPACE)
    return manifest("v1", "Service", service["metadata"]["name"], NAMESPACE, spec=service["spec"])


def _deployment_patch(replicas: int, zones: str) -> Manifest:
    """Build the patch that spreads CoreDNS over two nodes or more, and restarts it only if `zones` change."""
    spread = {
        "topologyKey": "kubernetes.io/hostname",
        "maxSkew": 1,
        "whenUnsatisfiable": "DoNotSchedule",
        "nodeTaintsPolicy": "Honor",
        "labelSelector": {"matchLabels": LABELS},
        "matchLabelKeys": ["pod-template-hash"],
    }
    template = {
        "metadata": {"annotations": {"meshproof/stub-zones": hashlib.sha256(zones.encode()).hexdigest()[:16]}},
        "spec": {"topologySpreadConstraints": [spread]},
    }
    return {"spec": {"replicas": max(2, replicas), "template": template}}
