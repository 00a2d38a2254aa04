"""Refuse to install over a CNI or a Helm release that someone else installed. These checks change nothing."""

from collections.abc import Collection
from typing import assert_never

from meshproof.analysis.formation.members import database_of
from meshproof.model.cni import Cni
from meshproof.provision.addons import calico, cilium, cockroachdb
from meshproof.provision.addons.cluster import RELEASE_LABEL, AddonCluster, Chart
from meshproof.provision.addons.credentials import CILIUM_CA, DATABASE_CA
from meshproof.provision.addons.manifests import MANAGED, Manifest
from meshproof.provision.environment.sections.addons import Addon
from meshproof.provision.errors import ProvisionError

CNI_DAEMONSETS = frozenset(
    {"calico-node", "canal", "cilium", "anetd", "aws-node", "azure-cns", "antrea-agent", "kindnet", "kube-router"}
    | {"kube-flannel", "kube-flannel-ds", "kube-ovn-cni", "ovnkube-node", "weave-net"}
)
"""The DaemonSets of common network plugins."""


def check_ownership(cluster: AddonCluster, selected: Collection[Addon]) -> None:
    """Raise `ProvisionError` if a selected add-on would replace something that meshproof did not install.

    Releases of meshproof 0.3.0 have no label. They are recognized by the objects that it installed with them.
    """
    certs = cluster.installation.certs
    if "cni" in selected:
        _check_cni(cluster)
    if "cockroachdb" in selected:
        database = database_of(cluster.plan)
        namespace = database.namespace(cluster.region.name)
        if not cluster.has_ca(namespace, database.node_secret, certs / DATABASE_CA):
            is_ours = _has_own_release(cluster, "cockroachdb", cockroachdb.CHART, namespace)
            cluster.require_same_ca(namespace, database.node_secret, certs / DATABASE_CA)
            if not is_ours:
                _require_no_database(cluster, namespace, (database.node_secret, database.client_secret))


def _check_cni(cluster: AddonCluster) -> None:
    match cluster.plan.cni:
        case Cni.CALICO_BGP:
            chart, namespace, is_ours = calico.CHART, calico.OPERATOR_NAMESPACE, _has_our_bgp_configuration(cluster)
        case Cni.CILIUM_CLUSTERMESH:
            chart, namespace = cilium.CHART, cilium.NAMESPACE
            is_ours = cluster.has_ca(namespace, cilium.CA_SECRET, cluster.installation.certs / CILIUM_CA)
        case Cni.NATIVE:
            return  # nothing is installed
        case _:
            assert_never(cluster.plan.cni)
    if not (is_ours or _has_own_release(cluster, "cni", chart, namespace)):
        _require_no_cni(cluster)


def _has_own_release(cluster: AddonCluster, addon: Addon, chart: Chart, namespace: str) -> bool:
    """Return whether meshproof installed the chart's release; False if there is none. Raise if someone else did."""
    selector = f"--selector=owner=helm,name={chart.release}"
    revisions = cluster.get("secrets", selector, "-n", namespace).get("items", ())
    if revisions and not any(map(_is_managed, revisions)):
        raise ProvisionError(
            f"meshproof did not install the Helm release {namespace}/{chart.release}; nothing was changed",
            cause="the add-on would replace its version and all its values",
            remedy=f"list {addon} in addons.skip; or, to hand the release over, run in this cluster: "
            f"kubectl label secrets {selector} -n {namespace} {RELEASE_LABEL}",
        )
    return bool(revisions)


def _require_no_cni(cluster: AddonCluster) -> None:
    for item in cluster.get("daemonsets", "--all-namespaces").get("items", ()):
        if (metadata := item["metadata"])["name"] in CNI_DAEMONSETS:
            raise ProvisionError(
                "the cluster has a CNI that meshproof did not install; nothing was changed",
                observed=f"DaemonSet {metadata['namespace']}/{metadata['name']}",
                remedy="list cni in addons.skip, or remove that CNI first",
            )


def _require_no_database(cluster: AddonCluster, namespace: str, secrets: Collection[str]) -> None:
    """Raise if CockroachDB or its keys are there without the release, as from manifests or an operator."""
    found = [f"Secret {namespace}/{name}" for name in secrets if cluster.secret(namespace, name)]
    found += [
        f"pod {namespace}/{pod['metadata']['name']}"
        for pod in cluster.get("pods", "-n", namespace).get("items", ())
        if any("cockroach" in container["image"] for container in pod["spec"]["containers"])
    ]
    if found:
        raise ProvisionError(
            "the cluster has a CockroachDB that meshproof did not install; nothing was changed",
            observed=found[0],
            remedy="list cockroachdb in addons.skip",
        )


def _has_our_bgp_configuration(cluster: AddonCluster) -> bool:
    # Not `get`, which fails in a cluster without Calico's API.
    names = cluster.output("get", "bgpconfigurations.projectcalico.org", f"--selector={RELEASE_LABEL}", "--output=name")
    return bool(names and names.strip())


def _is_managed(item: Manifest) -> bool:
    return bool(MANAGED.items() <= item["metadata"].get("labels", {}).items())
