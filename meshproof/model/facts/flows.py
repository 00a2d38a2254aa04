"""Facts about the flows that the environment file declares."""

from dataclasses import dataclass

from meshproof.model.facts.gap import FactFamily, Gap
from meshproof.model.facts.policy import FlowTrial, Participant

LOST_HANDSHAKES = 4
"""The number of unanswered SYNs that shows that a flow loses packets. Probing it stops there."""


@dataclass(frozen=True)
class NodeRoute:
    """The route that the node of a flow's `source` has to the `target`. Both index `Flows.participants`.

    Attributes:
        route: "via GATEWAY dev DEVICE", or why the packet is discarded.
        underlay: the route to the target's node; "" if that is the same node or unknown.
    """

    source: int
    target: int
    port: int
    route: str
    underlay: str = ""


@dataclass(frozen=True)
class FlowAttempt:
    """One pod's attempt to reach one address of a declared flow's target.

    Attributes:
        source: index into `Flows.participants`.
        original: index into `Flows.participants` of the real pod in whose place `source` sends, if any.
        trial: index into `Flows.trials`; None if the target has no address, for the reason in `absence`.
        resolver: index into `Flows.trials` of a query from the source to cluster DNS, if the target is a DNS name.
        path: index into `Flows.trials` of a connection between the probe pods on the nodes of the two ends.
        frontend: the target is the ClusterIP of a Service whose backends have attempts of their own.
        handshakes: the number of extra connections of an open TCP flow, with one SYN each.
        unanswered: how many of the `handshakes` got no SYN-ACK.
    """

    flow: str
    source: int
    original: int | None = None
    trial: int | None = None
    absence: str = ""
    resolver: int | None = None
    path: int | None = None
    frontend: bool = False
    handshakes: int = 0
    unanswered: int = 0


@dataclass(frozen=True)
class Flows(FactFamily):
    """The probes of the declared flows.

    Attributes:
        trials: the connections and datagrams that the attempts sent, and their positive controls.
        routes: the nodes' routes in both directions, for the trials that had to pass and did not.
        unprobed: what the attempts leave out, as (flow, source region, description).
        gaps: each has the source's region, and concerns the `trials`, or the `attempts` of one flow.
    """

    participants: tuple[Participant, ...] = ()
    trials: tuple[FlowTrial, ...] = ()
    attempts: tuple[FlowAttempt, ...] = ()
    routes: tuple[NodeRoute, ...] = ()
    unprobed: tuple[tuple[str, str, str], ...] = ()
    gaps: tuple[Gap, ...] = ()
