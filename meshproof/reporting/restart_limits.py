"""Name what a restart depends on and a run could not see, for the answer on survival. No I/O."""

from meshproof.judge.results import RunResults
from meshproof.model.cni import Cni
from meshproof.model.facts import Presence, References
from meshproof.model.formatting import format_list
from meshproof.model.plan import BgpTopology, Plan
from meshproof.model.verdict import Outcome

PORTS_ARE_OPEN = "NET-UNDR-011"
"""Only this requirement opens new connections to BGP's port, from the nodes. One from a pod would be translated to its
node's address, and could reset that node's session."""

_NAMED = ("Secret", "ConfigMap")


def describe_restart_limits(references: References, results: RunResults, plan: Plan) -> str:
    """Return a clause such as "not verified for a restart: Secrets"; "" if the run saw everything."""
    kinds = set(_NAMED) if references.gaps or not references.database else set()
    for workload in (*references.database, *references.dns, *references.cni):
        kinds |= {reference.kind for reference, presence in workload.references if presence is Presence.UNSEEN}
    limits = [f"{kind}s" for kind in _NAMED if kind in kinds]
    if kinds.difference(_NAMED):
        limits.append("other objects" if limits else "some objects")
    has_bgp = plan.cni is Cni.CALICO_BGP and plan.bgp is not BgpTopology.NONE
    decided = (row.requirement.id for row in results.rows if row.verdict in (Outcome.MET, Outcome.VIOLATED))
    if has_bgp and PORTS_ARE_OPEN not in decided:
        limits.append("new BGP connections")
    return f"not verified for a restart: {format_list(limits)}" if limits else ""
