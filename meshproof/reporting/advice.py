"""Choose the advice for a root cause, from its findings and the facts at the end of the run. No I/O."""

from collections.abc import Sequence
from dataclasses import dataclass

from meshproof.analysis.firewall_rules import tunnel_traffic
from meshproof.analysis.service.liveness import Liveness
from meshproof.analysis.trace import places_of
from meshproof.judge.diagnosis.root_cause import LocatedFinding, RootCause
from meshproof.model.advice import Advice, Fix, FixKind, Kubectl, NextCheck
from meshproof.model.availability import State
from meshproof.model.catalogue import Requirement
from meshproof.model.layer import Layer
from meshproof.model.plan import Plan
from meshproof.model.subjects import NodeRef, Place, PodRef
from meshproof.reporting.database_state import PresentState

_TO_CHECK = {
    Layer.FIB: "the routes (`ip route show table all`) and routing rules (`ip rule`)",
    Layer.POLICY: "the packet filters (`nft list ruleset`, `iptables-save`)",
    None: "the routes, packet filters and queues (`ip route get`, `nft list ruleset`, `tc -s qdisc`)",
}
"""What to check on a node, by the layer that traces show."""


@dataclass(frozen=True)
class Advisor:
    """Chooses the advice for a root cause, using the plan and the database's state at the end of the run.

    Attributes:
        database: the database's state at the end of the run; None if the run has not looked at it.
    """

    plan: Plan
    database: PresentState | None = None

    def advise(self, cause: RootCause, requirement: Requirement) -> list[Advice]:
        """Return the distinct advice for a cause's findings, in their order. There is at least one."""
        at_hop = self._check_hop(cause, requirement)
        advice = (self._advise(located, at_hop, requirement) for located in cause.findings)
        return list(dict.fromkeys(advice)) or [requirement.advice_for(None)]

    def impact(self, kind: FixKind) -> str:
        """Say what a kind of fix interrupts and, if that can be a database member, whether that is safe now."""
        if not (kind.interrupts_members and self.plan.database):
            return kind.impact
        if self.database is None or self.database.state.database is None:
            return f"{kind.impact} The run does not know whether the database tolerates that."
        return f"{kind.impact} {'; '.join(filter(None, (self.database.headline, self.database.next_loss)))}."

    def _advise(self, located: LocatedFinding, at_hop: NextCheck | None, requirement: Requirement) -> Advice:
        finding = located.finding
        place = next(iter(located.location.places), None)
        if place and place.node and finding.state in (State.NODE_NOT_READY, State.KUBELET_SILENT):
            text = self._check_node(place) or requirement.advice_for(finding).text
            return NextCheck(text, Kubectl(place.region, ("describe", "node", place.node)))
        if finding.advice or finding.setting:
            return requirement.advice_for(finding)
        return at_hop or requirement.advice_for(finding)

    def _check_node(self, node: Place) -> str:
        """Return advice on what to check on a down node; "" if it is not known to run a database pod.

        If its database member is live, the machine is up and the kubelet is suspect. If it is dead, the machine is.
        """
        if self.database is None:
            return ""
        state = self.database.state
        pods = [pod for pod in state.listing.pods if (pod.region, pod.node) == (node.region, node.node)]
        names = {PodRef(pod.region, pod.name) for pod in pods}
        members = [member for member in state.members if member.name in names]
        is_not_ready = any(pod.node_state is State.NODE_NOT_READY for pod in pods)
        now = "At the end of the run, the node was not Ready. " if is_not_ready else ""
        if state.database and any(member.is_live for member in members):
            return f"{now}Its database member is live, so the machine is up. Check its kubelet and container runtime."
        if state.database and any(member.liveness is Liveness.DEAD for member in members):
            return f"{now}Its database member is down too. Check the machine and its network."
        return f"{now}Check the node's machine and network, then its kubelet and container runtime." if pods else ""

    def _check_hop(self, cause: RootCause, requirement: Requirement) -> NextCheck | None:
        """Return advice on what to check at the hop where all traced flows of a cause are lost.

        None if there is no single such hop, the requirement is not end-to-end, or a finding already names its layer.
        """
        if not requirement.end_to_end or any(located.finding.layer for located in cause.findings):
            return None
        places = {place for traced in cause.losses for place in places_of(traced.flow, traced.loss)}
        if len(places) != 1:
            return None
        place = places.pop()
        # A filter on the outer packets loses all pod traffic of a path, and shows no layer.
        tunnel = tunnel_traffic(self.plan)
        may_be_tunnel = tunnel and not cause.layer and all(traced.all_traffic for traced in cause.losses)
        first = f"Check that the tunnel ({tunnel}) is allowed, and then" if may_be_tunnel else "Check"
        if place is None:
            return NextCheck(f"{first} the security groups, network ACLs, route tables and links between these nodes.")
        where = (
            f"in the pod {PodRef(place.region, place.pod)}" if place.pod else f"on {NodeRef(place.region, place.node)}"
        )
        return NextCheck(f"{first} {_TO_CHECK.get(cause.layer, _TO_CHECK[None])} {where}.")


def fixes_of(advice: Sequence[Advice]) -> list[Fix]:
    """Return the fixes among a root cause's advice; [] if its first piece of advice is not a fix."""
    return [step for step in advice if isinstance(step, Fix)] if isinstance(advice[0], Fix) else []
