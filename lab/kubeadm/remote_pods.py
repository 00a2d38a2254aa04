"""The database's NetworkPolicy, with an `ipBlock` for each allowed pod of the other clusters.

A NetworkPolicy selects only local pods by label, and a remote pod CIDR would admit every pod in it (NET-POL-011).
"""

import asyncio
import logging
from collections.abc import Mapping

from meshproof.analysis.formation.members import database_of
from meshproof.lab.calico.policy.kubernetes import NETWORK_POLICIES
from meshproof.lab.kube.client import ApiClient, ApiError
from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.kubeadm.network_policy import POLL_S, Enforcer
from meshproof.lab.topology import policy_in
from meshproof.model.plan import Plan, PolicyRole, RegionPlan
from meshproof.provision.addons.policy import kubernetes_policy

log = logging.getLogger(__name__)

SYNCED = "meshproof/sync-remote-pods"
"""The annotation of the policies whose spec is kept up to date. Remove it to edit one by hand."""


def policies(plan: Plan, region: RegionPlan) -> list[KubeObject]:
    """Return the initial policy, without remote pods, for the database and probe namespaces."""
    namespaces = _namespaces(plan, region)
    policy = kubernetes_policy(plan, policy_in(*namespaces), region, lambda _role, _region: ())
    return [
        policy | {"metadata": policy["metadata"] | {"namespace": namespace, "annotations": {SYNCED: "true"}}}
        for namespace in namespaces
    ]


def _namespaces(plan: Plan, region: RegionPlan) -> tuple[str, str]:
    return database_of(plan).namespace(region.name), "meshproof"


async def sync(plan: Plan, region: RegionPlan, client: ApiClient, enforcers: Mapping[str, Enforcer]) -> None:
    """Update the region's annotated policies whenever the pods of the other regions change, until cancelled."""

    def cidrs(role: PolicyRole, remote: RegionPlan) -> list[str]:
        pods = enforcers[remote.name].pods
        return sorted(f"{pod.address}/32" for pod in pods if pod.selectable.labels.get(role.key) == role.value)

    synced = None
    while True:
        await asyncio.sleep(POLL_S)
        if (current := [enforcer.generation for enforcer in enforcers.values()]) == synced:
            continue
        spec = kubernetes_policy(plan, policy_in(*_namespaces(plan, region)), region, cidrs)["spec"]
        try:
            for metadata in [
                policy["metadata"] for policy in enforcers[region.name].policies if policy["spec"] != spec
            ]:
                if SYNCED in metadata.get("annotations", {}):
                    await client.patch(NETWORK_POLICIES, metadata["name"], {"spec": spec}, metadata["namespace"])
            synced = current
        except ApiError as error:
            log.warning("%s: %s", region.name, error)
            await asyncio.sleep(1)
