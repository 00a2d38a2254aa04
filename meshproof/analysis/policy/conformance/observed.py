"""Classify each policy probe as passed, blocked or undecided."""

from dataclasses import dataclass
from enum import Enum
from functools import cached_property

from meshproof.model.facts import FlowTrial, Participant, PeerKind, ProbeMode, ProbeOutcome
from meshproof.model.subjects import NodeRef, PodRef, RegionRef, Subject

PROPAGATION_MODES = frozenset({ProbeMode.LABELLED_LATER, ProbeMode.ESTABLISHED, ProbeMode.AFTER_RESTART})
"""Probe modes that test policy propagation (NET-POL-015)."""

_ALWAYS_RESPONDING = frozenset({"TCP", "ICMP"})
"""Protocols in which a live host responds without a listener. UDP and SCTP may not."""


class FlowResult(Enum):
    """The result of a probed flow."""

    PASSED = "passed"
    """It reached the target, even if the port was closed."""

    BLOCKED = "blocked"
    """It did not reach the target."""

    UNDECIDED = "undecided"
    """The probe itself failed."""


@dataclass(frozen=True)
class ObservedFlow:
    """A trial with its source and target resolved."""

    source: Participant
    target: Participant
    trial: FlowTrial

    @cached_property
    def result(self) -> FlowResult:
        """The result. A refusal on a port without a listener comes from the target, so the flow passed."""
        trial = self.trial
        if trial.outcome is ProbeOutcome.OPEN or trial.received:
            return FlowResult.PASSED
        if trial.outcome is ProbeOutcome.REFUSED and not self.has_listener:
            return FlowResult.PASSED
        return FlowResult.UNDECIDED if trial.outcome is ProbeOutcome.INCONCLUSIVE else FlowResult.BLOCKED

    @property
    def has_listener(self) -> bool:
        """Whether a test listener was bound to the port."""
        return self.trial.received is not None or (self.trial.protocol, self.trial.port) in self.target.listening

    @property
    def uncertainty(self) -> str:
        """The reason why the probe does not prove a denial; "" if it does."""
        trial = self.trial
        if self.result is FlowResult.UNDECIDED:
            return trial.detail or "the probe failed"
        if not self.target.healthy:
            return "the target failed its loopback self-check"
        if trial.control is None:
            return "the probe had no positive control"
        if not trial.control:
            return "the positive control failed too"
        if trial.outcome is ProbeOutcome.PROHIBITED:
            return ""
        if self.has_listener and trial.received is None:
            return f"the listener could not be queried: {trial.detail or 'unknown error'}"
        if not self.has_listener and trial.protocol not in _ALWAYS_RESPONDING:
            return f"{self.port_label} has no listener, so a timeout does not prove a denial"
        return ""

    @property
    def port_label(self) -> str:
        """Protocol and port ("TCP 26257")."""
        return format_protocol_port(self.trial.protocol, self.trial.port)

    @property
    def direct(self) -> bool:
        """Whether it was an ordinary new connection."""
        return self.trial.mode is ProbeMode.DIRECT

    def between(self, source: str, target: str) -> bool:
        """Return whether the source and target have these roles."""
        return role_of(self.source) == source and role_of(self.target) == target

    @property
    def cross_region(self) -> bool:
        """Whether its ends are in different regions."""
        return self.source.region != self.target.region


def format_protocol_port(protocol: str, port: int) -> str:
    """Format as "TCP 26257" or "ICMP"."""
    return f"{protocol} {port}" if port else protocol


def resolve_trials(participants: tuple[Participant, ...], trials: tuple[FlowTrial, ...]) -> list[ObservedFlow]:
    """Resolve the source and target indexes of each trial."""
    return [ObservedFlow(participants[trial.source], participants[trial.target], trial) for trial in trials]


def role_of(participant: Participant) -> str:
    """Return the participant's role, or ""."""
    return participant.role if participant.kind in (PeerKind.ROLE, PeerKind.MEMBER) else ""


def describe_participant(participant: Participant) -> str:
    """Describe a participant for a finding: "database pods of us-east-1", "database pods of us-east-1 (IPv6)"."""
    return _describe_kind(participant) + (" (IPv6)" if participant.family == 6 else "")


def _describe_kind(participant: Participant) -> str:
    region = participant.region
    match participant.kind:
        case PeerKind.ROLE:
            return f"{participant.role} pods of " + RegionRef(region)
        case PeerKind.MEMBER:
            return PodRef(region, participant.name)
        case PeerKind.NO_ROLE:
            return "pods of " + RegionRef(region) + " without a role"
        case PeerKind.NODE:
            return Subject(f"node {participant.name} of {region}", NodeRef(region, participant.name))
        case PeerKind.DNS:
            return "DNS of " + RegionRef(region)
        case PeerKind.OUTSIDE:
            return f"external host {participant.address}"
        case PeerKind.API_SERVER:
            return "API server of " + RegionRef(region)
