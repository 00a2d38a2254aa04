"""Give the simulated Calico the policy and the network sets of the policy add-on.

The add-on writes through Calico's API server, which the lab lacks. So its objects are created as custom resources, and
`sync_network_sets` replaces the Deployment that fills the sets.
"""

from meshproof.lab.calico.policy.objects import GLOBAL_SETS
from meshproof.lab.kube.client import PODS, ApiClient, KubeObject, Reflector, reconcile
from meshproof.model.plan import Plan, RegionPlan
from meshproof.provision.addons.network_sets import network_sets
from meshproof.provision.addons.policy import policies
from meshproof.provision.incluster.network_set_sync import addresses


def objects(plan: Plan, region: RegionPlan) -> list[KubeObject]:
    """Return a region's objects from the policy add-on: its policies, and empty network sets for remote pods.

    There is one network set for each role in each other region.
    """
    sets = (network_set for remote in plan.others(region.name) for network_set in network_sets(plan, remote).values())
    return [manifest | {"apiVersion": GLOBAL_SETS.api_version} for manifest in (*sets, *policies(plan, region))]


async def sync_network_sets(plan: Plan, remote: RegionPlan, *, source: ApiClient, target: ApiClient) -> None:
    """Until cancelled, copy the pod IPs of `remote` from its cluster, `source`, to the network sets in `target`."""
    pods, sets = Reflector(source, PODS), Reflector(target, GLOBAL_SETS)
    names = {role: network_set["metadata"]["name"] for role, network_set in network_sets(plan, remote).items()}

    async def update() -> None:
        for role, name in names.items():
            in_scope = (pod for pod in pods if pod["metadata"]["namespace"] in role.namespaces)
            members = [pod for pod in in_scope if role.labels.items() <= pod["metadata"].get("labels", {}).items()]
            nets = addresses(members, str(remote.pod_cidr))
            if (current := sets.get(name)) and current.get("spec", {}).get("nets") != nets:
                await target.patch(GLOBAL_SETS, name, {"spec": {"nets": nets}})

    await reconcile(update, pods, sets)
