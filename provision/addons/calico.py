"""Install Calico with one ASN per cluster, and eBGP between the clusters' route reflectors."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import replace

from meshproof.analysis.routing.calico_objects import (
    RECOMMENDED_REFLECTORS,
    REFLECTOR_ANNOTATION,
    label_selector,
    local_peer_spec,
    reflector_cluster_id,
    reflector_label,
    remote_peer_spec,
    remote_pool_spec,
)
from meshproof.model.cni import Encapsulation
from meshproof.model.formatting import format_list
from meshproof.model.plan import Plan, RegionPlan
from meshproof.provision.addons.cluster import AddonCluster, Chart, ClusterNode, Installation
from meshproof.provision.addons.credentials import BGP_PASSWORD
from meshproof.provision.addons.manifests import Manifest, grant, manifest, secret
from meshproof.provision.errors import ProvisionError
from meshproof.provision.steps import StepTimeoutError

CHART = Chart("calico", "https://docs.tigera.io/calico/charts", "tigera-operator", "v3.31.3")
CRD_CHART, NATIVE_CRD_CHART = "crd.projectcalico.org.v1", "projectcalico.org.v3"
"""The charts that have Calico's CRDs from 3.32. With the second, Calico needs no API server of its own."""

API_VERSION = "projectcalico.org/v3"
API_SERVER = "Calico's API server"
NAMESPACE, OPERATOR_NAMESPACE = "calico-system", "tigera-operator"

_POOL_CRDS = {CRD_CHART: "ippools.crd.projectcalico.org", NATIVE_CRD_CHART: "ippools.projectcalico.org"}
_IN_NODE = ("exec", "daemonset/calico-node", "-n", NAMESPACE, "-c", "calico-node", "--")
_CREDENTIAL = "bgp-password"


def install(cluster: AddonCluster) -> None:
    """Install Calico's operator with Helm, and wait until the cluster serves Calico's API."""
    crds = cluster.read_chart(CHART, "show", "crds").strip() or _install_crds(cluster)
    values = helm_values(cluster.plan, cluster.region, has_routing_mode="clusterRoutingMode:" in crds)
    cluster.install_chart(CHART, OPERATOR_NAMESPACE, values)
    native = _crd_chart_in_use(cluster) == NATIVE_CRD_CHART
    cluster.wait_for_rollout(NAMESPACE, "daemonset/calico-node" if native else "deployment/calico-apiserver")
    cluster.retry(API_SERVER, "get", "felixconfigurations.projectcalico.org", "default")


def _install_crds(cluster: AddonCluster) -> str:
    """Apply the CRDs of the operator chart's version, and return their YAML."""
    in_use = _crd_chart_in_use(cluster)
    version = cluster.chart_metadata(CHART)["version"]
    chart = replace(CHART, release="calico-crds", name=in_use or CRD_CHART, version=version)
    if in_use and (given := cluster.chart_metadata(chart)["name"]) != in_use:
        raise ProvisionError(
            "the cluster stores Calico's objects in another API group",
            where="addons.charts.calico-crds",
            expected=f"the chart {in_use}",
            observed=given,
        )
    crds = cluster.read_chart(chart, "template", *_admission_apis(cluster), *cluster.value_overrides(chart))
    cluster.apply_text(crds)
    cluster.retry(
        "the CRDs of Calico's operator", "get", "installations.operator.tigera.io,apiservers.operator.tigera.io"
    )
    return crds


def _admission_apis(cluster: AddonCluster) -> Iterator[str]:
    """Yield an `--api-versions` argument for each admission API of the cluster, as `helm template` discovers none."""
    table = cluster.output("api-resources", "--api-group=admissionregistration.k8s.io", "--no-headers") or ""
    for row in table.splitlines():
        *_names, version, _namespaced, kind = row.split()
        yield f"--api-versions={version}/{kind}"


def _crd_chart_in_use(cluster: AddonCluster) -> str | None:
    """Return the name of the Calico CRD chart whose CRDs the cluster has; None if it has no Calico CRDs.

    Adding the CRDs of Calico's other API group would hide all existing objects.
    """
    for chart, crd in _POOL_CRDS.items():
        if cluster.get("crd", crd):
            return chart
    return None


def configure_bgp(cluster: AddonCluster) -> None:
    """Replace the node-to-node mesh with route reflectors, and peer them with those of the other clusters."""
    installation, region = cluster.installation, cluster.region
    if installation.settings.bgp_password:
        cluster.apply(_password_objects((installation.certs / BGP_PASSWORD).read_bytes()))
    names = [node.name for node in select_reflectors(region, installation.nodes[region.name])]
    cluster.kubectl("label", "--overwrite", "node", *names, "=".join(reflector_label(region)))
    # Peers first: a node leaves the mesh as soon as it has a cluster id, and Calico's API server is a pod.
    cluster.apply([*remote_networks(cluster.plan, region), *bgp_peers(installation, region)], served_by=API_SERVER)
    cluster_id = reflector_cluster_id(cluster.plan, region)
    cluster.kubectl("annotate", "--overwrite", "node", *names, f"{REFLECTOR_ANNOTATION}={cluster_id}")
    cluster.apply([bgp_configuration(cluster.plan, region)], served_by=API_SERVER)


def wait_for_routes(cluster: AddonCluster) -> None:
    """Wait until the cluster has learned routes from every other one. calico-node is Ready without them."""
    cluster.wait_for_rollout(NAMESPACE, "daemonset/calico-node")
    for other in cluster.plan.others(cluster.region.name):
        _wait_for_routes_to(cluster, other)


def _wait_for_routes_to(cluster: AddonCluster, other: RegionPlan) -> None:
    selector = ("dev", "tunl0") if cluster.plan.encapsulation is Encapsulation.IPIP else ("proto", "bird")
    kernel = ("ip", "route", "show", "root", str(other.pod_cidr), "type", "unicast", *selector)
    bird = ("birdcl", "-s", "/var/run/calico/bird.ctl", f"show route where net ~ {other.pod_cidr}")
    learned: str | None = None

    def installed() -> bool:
        nonlocal learned
        if cluster.output(*_IN_NODE, *kernel):
            return True
        learned = cluster.output(*_IN_NODE, *bird)  # no command can run after the deadline
        return False

    try:
        cluster.step.wait_for(f"BGP routes to {other.name}", installed, interval=5)
    except StepTimeoutError as error:
        observed, remedy = _explain_missing_routes(learned)
        raise StepTimeoutError(
            f"timed out waiting for BGP routes to {other.name}", observed=observed, remedy=remedy
        ) from error


def _explain_missing_routes(learned: str | None) -> tuple[str, str]:
    """Return (observation, remedy) for missing routes. `learned` is BIRD's `show route` output; None if that failed."""
    if learned is None:
        return "BIRD could not be queried", "check the calico-node pods"
    if prefixes := re.findall(r"^[\d.]+/\d+", learned, re.MULTILINE):
        return (
            f"BIRD has learned {format_list(prefixes)}, but the kernel has no such route on the planned device",
            "check the remote IPPools and, from Calico 3.32, that the Installation has clusterRoutingMode: BIRD",
        )
    return "BIRD has learned no route", "check that TCP 179 is open between the route reflectors"


def helm_values(plan: Plan, region: RegionPlan, *, has_routing_mode: bool) -> Manifest:
    """Return the Helm values of Calico's operator for a region.

    `has_routing_mode` says whether the operator's Installation resource has the field `clusterRoutingMode`.
    """
    tunneled = plan.encapsulation is Encapsulation.IPIP
    pool = {
        "cidr": str(region.pod_cidr),
        "blockSize": region.block_size,
        "encapsulation": "IPIP" if tunneled else "None",
    }
    network = {
        "bgp": "Enabled",
        # Calico would derive it from the NIC (9001 on AWS), which is more than a peering carries.
        "mtu": plan.underlay.path_mtu - plan.encapsulation.overhead,
        "nodeAddressAutodetectionV4": {"kubernetes": "NodeInternalIP"},
        "ipPools": [pool | {"natOutgoing": "Enabled"}],
    }
    if tunneled and has_routing_mode:
        # From 3.33 the default leaves IP-in-IP to Felix, which routes only the blocks of its own cluster.
        network["clusterRoutingMode"] = "BIRD"
    return {
        "installation": {"cni": {"type": "Calico"}, "calicoNetwork": network},
        "goldmane": {"enabled": False},
        "whisker": {"enabled": False},
    }


def select_reflectors(region: RegionPlan, nodes: Sequence[ClusterNode]) -> list[ClusterNode]:
    """Return a region's BGP route reflectors: the nodes that the plan names, or else those with the reflector label.

    If fewer than two nodes have the label, other nodes are added to make two.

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
    labelled = [node for node in nodes if reflector_label(region) in node.labels.items()]
    return [*labelled, *(node for node in nodes if node not in labelled)][: max(RECOMMENDED_REFLECTORS, len(labelled))]


def remote_networks(plan: Plan, region: RegionPlan) -> Iterator[Manifest]:
    """Yield the Calico objects that describe the other regions' networks.

    These are a disabled IPPool per remote CIDR, to avoid SNAT, and, with IP-in-IP, a FelixConfiguration with the remote
    node CIDRs in `externalNodesList`.
    """
    others, tunneled = plan.others(region.name), plan.encapsulation is Encapsulation.IPIP
    for other in others:
        cidrs = {"pods": other.pod_cidr} | ({"services": other.service_cidr} if plan.services_routed else {})
        for kind, cidr in cidrs.items():
            spec = remote_pool_spec(cidr, "ipip" if tunneled else "none")
            yield manifest(API_VERSION, "IPPool", f"{other.name}-{kind}", spec=spec)
    if tunneled:
        subnets = [str(cidr) for other in others for cidr in other.node_cidrs]
        yield manifest(API_VERSION, "FelixConfiguration", "default", spec={"externalNodesList": subnets})


def bgp_peers(installation: Installation, region: RegionPlan) -> Iterator[Manifest]:
    """Yield BGPPeers: iBGP from every node to the reflectors, and eBGP from these to every remote reflector."""
    selector = label_selector(region)
    specs: dict[str, Manifest] = {"route-reflectors": local_peer_spec(selector)}
    for other in installation.plan.others(region.name):
        for node in select_reflectors(other, installation.nodes[other.name]):
            specs[f"{other.name}-{node.name}"] = remote_peer_spec(selector, node.address, other)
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


def _password_objects(password: bytes) -> list[Manifest]:
    rule = {"apiGroups": [""], "resources": ["secrets"], "resourceNames": [_CREDENTIAL]}
    return [
        secret(_CREDENTIAL, NAMESPACE, {"password": password}),
        *grant(_CREDENTIAL, NAMESPACE, (NAMESPACE, "calico-node"), rule | {"verbs": ["get", "list", "watch"]}),
    ]
