"""Tell the objects of the mesh and of the declared roles and flows from those of other teams."""

from meshproof.analysis.formation.members import database_of
from meshproof.model.plan import Plan

SYSTEM_NAMESPACES = ("kube-system", "calico-system")


def mesh_namespaces(plan: Plan, region: str) -> set[str]:
    """Return the namespaces of a region's database, DNS servers and CNI."""
    planned = (database_of(plan).namespace(region), plan.dns.namespace, plan.cni_settings.namespace)
    return {*SYSTEM_NAMESPACES, *filter(None, planned)}
