"""The roles of the verifier's ServiceAccount in a lab."""

from pathlib import Path

from meshproof.lab.kube.objects import KubeObject
from meshproof.model.fleet import Capability, ClusterHandle, Fleet
from meshproof.model.plan import Plan
from meshproof.model.suites import added_suites
from meshproof.probes.preflight import roles
from meshproof.probes.runtime.network_policy import network_policies
from meshproof.probes.runtime.permissions import VERIFIER_ACCOUNT
from meshproof.probes.runtime.rbac import Account, apply, outage_namespace, probe_namespace, rbac_objects
from meshproof.provision.connection import connected


def verifier_roles(plan: Plan, region: str) -> list[KubeObject]:
    """Return the namespaces and RBAC objects that give meshproof's ServiceAccount every capability in a lab region.

    A lab always allows disruption, so it has no separate disruptor account.
    """
    fleet = _fleet(plan)
    granted = rbac_objects(fleet, roles(fleet, region), Account(fleet.probe_namespace, VERIFIER_ACCOUNT))
    return [probe_namespace(fleet), outage_namespace(fleet, region), *granted]


def probe_policies(plan: Plan, region: str) -> list[KubeObject]:
    """Return the network policies that a region's probe pods need under a default-deny policy."""
    return network_policies(_fleet(plan), region)


def _fleet(plan: Plan) -> Fleet:
    return Fleet(plan, "lab", clusters=(), capabilities=frozenset(Capability), outage_timer=True)


def grant_added_suites(plan: Plan, admin_kubeconfig: Path) -> None:
    """Grant a lab's verifier account the roles that suites added with `--suite` need, if any. Raises ProvisionError."""
    if added_suites():
        grant_verifier_roles(plan, admin_kubeconfig)


def grant_verifier_roles(plan: Plan, admin_kubeconfig: Path) -> None:
    """Apply the RBAC objects of `verifier_roles` to every cluster of a running lab. Raises ProvisionError.

    They take the place of the roles that `meshproof rbac` creates.
    """
    for region in plan.regions:
        with connected(ClusterHandle(region.name, str(admin_kubeconfig), region.name)) as cluster:
            apply(cluster, Fleet.probe_namespace, verifier_roles(plan, region.name))
