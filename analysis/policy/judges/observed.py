"""Classify each policy probe as passed, blocked or undecided."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from functools import cached_property

from analysis.facts import FlowTrial, Participant, Party, ProbeOutcome, Way

IN_TIME = frozenset({Way.LABELLED_LATER, Way.ESTABLISHED, Way.AFTER_RESTART})
"""Probe modes that test policy propagation (NET-POL-015)."""

ANSWERING = frozenset({"TCP", "ICMP"})
"""Protocols in which a live host responds without a listener. UDP and SCTP may not."""


class Fate(Enum):
    """The result of a probed flow."""

    PASSED = "passed"
    """It reached the target, even if the port was closed."""

    STOPPED = "blocked"
    """It did not reach the target."""

    UNDECIDED = "undecided"
    """The probe itself failed."""


@dataclass(frozen=True)
class Tried:
    """A trial with its source and target resolved."""

    source: Participant
    target: Participant
    trial: FlowTrial

    @cached_property
    def fate(self) -> Fate:
        """The result. A refusal on a port without a listener comes from the target, so the flow passed."""
        trial = self.trial
        if trial.outcome is ProbeOutcome.OPEN or trial.received:
            return Fate.PASSED
        if trial.outcome is ProbeOutcome.REFUSED and not self.listened:
            return Fate.PASSED
        return Fate.UNDECIDED if trial.outcome is ProbeOutcome.INCONCLUSIVE else Fate.STOPPED

    @property
    def listened(self) -> bool:
        """Whether a test listener was bound to the port."""
        return self.trial.received is not None or (self.trial.protocol, self.trial.port) in self.target.listening

    @property
    def doubt(self) -> str:
        """The reason why the probe does not prove a denial; "" if it does."""
        trial = self.trial
        if self.fate is Fate.UNDECIDED:
            return trial.detail or "the probe failed"
        if not self.target.healthy:
            return "the target failed its loopback self-check"
        if trial.control is None:
            return "the probe had no positive control"
        if not trial.control:
            return "the positive control failed too"
        if trial.outcome is ProbeOutcome.PROHIBITED:
            return ""
        if self.listened and trial.received is None:
            return f"the listener could not be queried: {trial.detail or 'unknown error'}"
        if not self.listened and trial.protocol not in ANSWERING:
            return f"{self.flow} has no listener, so a timeout does not prove a denial"
        return ""

    @property
    def flow(self) -> str:
        """Protocol and port ("TCP 26257")."""
        return flow_words(self.trial.protocol, self.trial.port)

    @property
    def direct(self) -> bool:
        """Whether it was an ordinary new connection."""
        return self.trial.mode is Way.DIRECT

    def between(self, source: str, target: str) -> bool:
        """Return whether the source and target have these roles."""
        return role_of(self.source) == source and role_of(self.target) == target

    @property
    def crosses(self) -> bool:
        """Whether its ends are in different regions."""
        return self.source.region != self.target.region


def flow_words(protocol: str, port: int) -> str:
    """Format as "TCP 26257" or "ICMP"."""
    return f"{protocol} {port}" if port else protocol


def tried_flows(participants: tuple[Participant, ...], trials: tuple[FlowTrial, ...]) -> list[Tried]:
    """Resolve the source and target indexes of each trial."""
    return [Tried(participants[trial.source], participants[trial.target], trial) for trial in trials]


def role_of(participant: Participant) -> str:
    """Return the participant's role, or ""."""
    return participant.role if participant.party in (Party.ROLE, Party.MEMBER) else ""


def called(participant: Participant) -> str:
    """Describe a participant for a finding: "database pods of us-east-1"."""
    region = participant.region
    match participant.party:
        case Party.ROLE:
            return f"{participant.role} pods of {region}"
        case Party.MEMBER:
            return f"{region}/{participant.name}"
        case Party.STRANGER:
            return f"pods of {region} without a role"
        case Party.NODE:
            return f"node {participant.name} of {region}"
        case Party.DNS:
            return f"DNS of {region}"
        case Party.OUTSIDE:
            return f"external host {participant.address}"
        case Party.API_SERVER:
            return f"API server of {region}"
