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
    """Return the roles for every capability. A lab always allows disruption, so it has only one account."""
    fleet = _fleet(plan)
    granted = rbac_objects(fleet, roles(fleet, region), Account(fleet.probe_namespace, VERIFIER_ACCOUNT))
    return [probe_namespace(fleet), outage_namespace(fleet, region), *granted]


def probe_policies(plan: Plan, region: str) -> list[KubeObject]:
    """Return the network policies of the access manifest, which the probes need under a default deny."""
    return network_policies(_fleet(plan), region)


def _fleet(plan: Plan) -> Fleet:
    return Fleet(plan, "lab", clusters=(), capabilities=frozenset(Capability), outage_timer=True)


def grant_added_suites(plan: Plan, admin_kubeconfig: Path) -> None:
    """Give the verifier of a running lab the roles of observers that `--suite` adds. Raises ProvisionError."""
    if added_suites():
        grant_verifier_roles(plan, admin_kubeconfig)


def grant_verifier_roles(plan: Plan, admin_kubeconfig: Path) -> None:
    """Apply `verifier_roles` to a running lab, in place of those of `meshproof rbac`. Raises ProvisionError."""
    for region in plan.regions:
        with connected(ClusterHandle(region.name, str(admin_kubeconfig), region.name)) as cluster:
            apply(cluster, Fleet.probe_namespace, verifier_roles(plan, region.name))
