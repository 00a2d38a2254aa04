"""Create the ServiceAccount of the outage timer in clusters that meshproof has provisioned."""

from dataclasses import replace

from meshproof.model.fleet import Fleet
from meshproof.probes.preflight import roles
from meshproof.probes.runtime import rbac
from meshproof.provision.connection import connected


def grant_timers(fleet: Fleet) -> None:
    """Let the timer Jobs of a provisioned environment scale its workloads back. Raises ProvisionError.

    Such a run has the administrator's credentials, so nobody has applied `meshproof rbac`. A lab has the account from
    its start, and in attached clusters it is the user's to grant.
    """
    if not fleet.outage_timer or fleet.provider in ("attach", "lab"):
        return
    fleet = replace(fleet, chosen_outages=())
    for handle in fleet.clusters:
        if of_timer := [role for role in roles(fleet, handle.region) if role.for_timer]:
            granted = rbac.rbac_objects(fleet, of_timer, rbac.account_of(fleet))
            with connected(handle) as cluster:
                rbac.create_or_update(cluster, [rbac.outage_namespace(fleet, handle.region), *granted])
