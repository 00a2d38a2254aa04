"""Install Calico with IP-in-IP, one ASN per cluster, and eBGP between the clusters' route reflectors."""

from collections.abc import Iterator, Sequence
from ipaddress import IPv4Address
from itertools import count

from meshproof.model.plan import Plan, RegionPlan
from meshproof.provision.addons.cluster import AddonCluster, Chart, ClusterNode, Installation
from meshproof.provision.addons.credentials import BGP_PASSWORD
from meshproof.provision.addons.manifests import Manifest, grant, manifest, secret
from meshproof.provision.errors import ProvisionError

CHART = Chart("calico", "https://docs.tigera.io/calico/charts", "tigera-operator", "v3.31.3")
API_VERSION = "projectcalico.org/v3"
API_SERVER = "Calico's API server"
NAMESPACE = "calico-system"
REFLECTORS = 2
"""Per cluster. The loss of a sole reflector would withdraw all inter-region routes (NET-ROUTE-004)."""

_CREDENTIAL = "bgp-password"
_FIRST_CLUSTER_ID = IPv4Address("244.0.0.1")


def install(cluster: AddonCluster) -> None:
    """Install the operator and wait for a pod network inside the cluster."""
    cluster.install_chart(CHART, "tigera-operator", helm_values(cluster.plan, cluster.region))
    cluster.wait_for_rollout(NAMESPACE, "deployment/calico-apiserver")
    cluster.retry(API_SERVER, "get", "felixconfigurations.projectcalico.org", "default")


def configure_bgp(cluster: AddonCluster) -> None:
    """Replace the node-to-node mesh with route reflectors, and peer them with those of the other clusters."""
    installation, region = cluster.installation, cluster.region
    if installation.settings.bgp_password:
        cluster.apply(_password_objects((installation.certs / BGP_PASSWORD).read_bytes()))
    names = [node.name for node in select_reflectors(region, installation.nodes[region.name])]
    cluster.kubectl("label", "--overwrite", "node", *names, "=".join(_reflector_label(region)))
    # Peers first: a node leaves the mesh as soon as it has a cluster id, and Calico's API server is a pod.
    cluster.apply([*remote_networks(cluster.plan, region), *bgp_peers(installation, region)], served_by=API_SERVER)
    regions = cluster.plan.regions
    candidates = (str(_FIRST_CLUSTER_ID + n) for n in count(regions.index(region), len(regions)))
    cluster_id = region.cluster_id or next(each for each in candidates if each not in {r.cluster_id for r in regions})
    cluster.kubectl(
        "annotate", "--overwrite", "node", *names, f"projectcalico.org/RouteReflectorClusterID={cluster_id}"
    )
    cluster.apply([bgp_configuration(cluster.plan, region)], served_by=API_SERVER)


def wait_for_routes(cluster: AddonCluster) -> None:
    """Wait until the cluster has learned routes from every other one. calico-node is Ready without them."""
    cluster.wait_for_rollout(NAMESPACE, "daemonset/calico-node")
    for other in cluster.plan.others(cluster.region.name):
        cluster.retry(
            f"BGP routes to {other.name}; TCP 179 must be open between the reflectors",
            *("exec", "daemonset/calico-node", "-n", NAMESPACE, "-c", "calico-node", "--"),
            *("sh", "-c", f"ip route show root {other.pod_cidr} | grep tunl0"),
        )


def helm_values(plan: Plan, region: RegionPlan) -> Manifest:
    """Return the values for the operator's chart."""
    pool = {"cidr": str(region.pod_cidr), "blockSize": region.block_size, "encapsulation": "IPIP"}
    return {
        "installation": {
            "cni": {"type": "Calico"},
            "calicoNetwork": {
                "bgp": "Enabled",
                # Calico would derive it from the NIC (9001 on AWS), which is more than a peering carries.
                "mtu": plan.underlay.path_mtu - plan.encapsulation.overhead,
                "nodeAddressAutodetectionV4": {"kubernetes": "NodeInternalIP"},
                "ipPools": [pool | {"natOutgoing": "Enabled"}],
            },
        },
        "goldmane": {"enabled": False},
        "whisker": {"enabled": False},
    }


def select_reflectors(region: RegionPlan, nodes: Sequence[ClusterNode]) -> list[ClusterNode]:
    """Return the nodes that the plan names; else those with its label, filled up to `REFLECTORS`.

    Raises:
        ProvisionError: a named node does not exist.
    """
    if unknown := set(region.route_reflector_nodes) - {node.name for node in nodes}:
        raise ProvisionError(
            f"route_reflectors.nodes of {region.name} lists unknown nodes: {', '.join(sorted(unknown))}",
            expected=f"some of {', '.join(node.name for node in nodes)}",
        )
    if region.route_reflector_nodes:
        return [node for node in nodes if node.name in region.route_reflector_nodes]
    labelled = [node for node in nodes if _reflector_label(region) in node.labels.items()]
    return [*labelled, *(node for node in nodes if node not in labelled)][: max(REFLECTORS, len(labelled))]


def remote_networks(plan: Plan, region: RegionPlan) -> Iterator[Manifest]:
    """Yield disabled IPPools, for encapsulation without SNAT, and the subnets from which Felix accepts IP-in-IP."""
    others = plan.others(region.name)
    for other in others:
        cidrs = {"pods": other.pod_cidr} | ({"services": other.service_cidr} if plan.services_routed else {})
        for kind, cidr in cidrs.items():
            spec = {"cidr": str(cidr), "ipipMode": "Always", "natOutgoing": False, "disabled": True}
            yield manifest(API_VERSION, "IPPool", f"{other.name}-{kind}", spec=spec)
    subnets = [str(cidr) for other in others for cidr in other.node_cidrs]
    yield manifest(API_VERSION, "FelixConfiguration", "default", spec={"externalNodesList": subnets})


def bgp_peers(installation: Installation, region: RegionPlan) -> Iterator[Manifest]:
    """Yield BGPPeers: iBGP from every node to the reflectors, and eBGP from these to every remote reflector."""
    selector = "{} == '{}'".format(*_reflector_label(region))
    specs: dict[str, Manifest] = {"route-reflectors": {"nodeSelector": "all()", "peerSelector": selector}}
    for other in installation.plan.others(region.name):
        for node in select_reflectors(other, installation.nodes[other.name]):
            specs[f"{other.name}-{node.name}"] = {
                "nodeSelector": selector,
                "peerIP": str(node.address),
                "asNumber": other.as_number,
                "keepOriginalNextHop": True,
            }
    password = {"password": {"secretKeyRef": {"name": _CREDENTIAL, "key": "password"}}}
    for name, spec in specs.items():
        yield manifest(
            API_VERSION, "BGPPeer", name, spec=spec | password if installation.settings.bgp_password else spec
        )


def bgp_configuration(plan: Plan, region: RegionPlan) -> Manifest:
    """Build the BGPConfiguration: the ASN, no node-to-node mesh, and the service CIDR if it is routed."""
    advertised = [{"cidr": str(region.service_cidr)}] if plan.services_routed else []
    spec = {"asNumber": region.as_number, "nodeToNodeMeshEnabled": False, "serviceClusterIPs": advertised}
    return manifest(API_VERSION, "BGPConfiguration", "default", spec=spec)


def _reflector_label(region: RegionPlan) -> tuple[str, str]:
    key, _, value = (region.route_reflector_selector or "route-reflector=true").partition("=")
    return key, value


def _password_objects(password: bytes) -> list[Manifest]:
    rule = {"apiGroups": [""], "resources": ["secrets"], "resourceNames": [_CREDENTIAL]}
    return [
        secret(_CREDENTIAL, NAMESPACE, {"password": password}),
        *grant(_CREDENTIAL, NAMESPACE, (NAMESPACE, "calico-node"), rule | {"verbs": ["get", "list", "watch"]}),
    ]
