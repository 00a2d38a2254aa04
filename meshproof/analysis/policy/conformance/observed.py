"""Classify each policy probe: its result, whether its path works, and whether the policy intent allows it."""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import Enum
from functools import cached_property

from meshproof.analysis.formation.members import database_of, planned_members
from meshproof.analysis.policy.cluster_dns import DNS_PORT
from meshproof.analysis.policy.model import Endpoint, EndpointKind
from meshproof.model.cache import cached_on_facts
from meshproof.model.facts import FlowTrial, Participant, PeerKind, Policies, PolicyEndpoint, ProbeMode, ProbeOutcome
from meshproof.model.plan import DATABASE, ExternalFlow, Plan, PolicyPlan
from meshproof.model.subjects import NodeRef, PodRef, RegionRef, Subject

PROPAGATION_MODES = frozenset({ProbeMode.LABELLED_LATER, ProbeMode.ESTABLISHED, ProbeMode.NEW_POD})
"""Probe modes that test policy propagation (NET-POL-015)."""

_ALWAYS_RESPONDING = frozenset({"TCP", "ICMP"})
"""Protocols in which a live host responds without a listener. UDP and SCTP may not."""

_Location = tuple[str, int, str]
"""(region, IP family, node)."""

DNS_PROTOCOLS = ("UDP", "TCP")


class FlowResult(Enum):
    """The result of a probed flow."""

    PASSED = "passed"
    """The probe reached the target, even if the port was closed."""

    BLOCKED = "blocked"
    """The probe did not reach the target."""

    UNDECIDED = "undecided"
    """The probe itself failed."""


@dataclass(frozen=True)
class ObservedFlow:
    """The result of one policy probe, with its source and target as participants instead of indexes."""

    source: Participant
    target: Participant
    trial: FlowTrial

    @cached_property
    def result(self) -> FlowResult:
        """The probe's result: PASSED if it reached the target, even at a closed port, else BLOCKED or UNDECIDED."""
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
        """Whether the probe was an ordinary new connection."""
        return self.trial.mode is ProbeMode.DIRECT

    def between(self, source: str, target: str) -> bool:
        """Return whether the source and target have these roles."""
        return role_of(self.source) == source and role_of(self.target) == target

    @property
    def cross_region(self) -> bool:
        """Whether the flow's ends are in different regions."""
        return self.source.region != self.target.region


def format_protocol_port(protocol: str, port: int) -> str:
    """Format as "TCP 26257" or "ICMP"."""
    return f"{protocol} {port}" if port else protocol


def resolve_trials(participants: tuple[Participant, ...], trials: tuple[FlowTrial, ...]) -> list[ObservedFlow]:
    """Return an `ObservedFlow` for each probe in `trials`, with its source and target looked up in `participants`."""
    return [ObservedFlow(participants[trial.source], participants[trial.target], trial) for trial in trials]


def role_of(participant: Participant) -> str:
    """Return the policy role, such as "database", of a probe's source or target; "" if it has none."""
    return participant.role if participant.kind in (PeerKind.ROLE, PeerKind.MEMBER) else ""


@cached_on_facts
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


class WorkingPaths:
    """The ordered node pairs between which at least one probe was answered.

    A datagram that was only received does not count: the route back may be missing.
    """

    def __init__(self, flows: Iterable[ObservedFlow]) -> None:
        self._open: set[tuple[_Location, _Location]] = set()
        for flow in flows:
            if flow.result is FlowResult.PASSED and flow.trial.outcome in (ProbeOutcome.OPEN, ProbeOutcome.REFUSED):
                source, target = _locate(flow.source), _locate(flow.target)
                self._open |= {(source, target), (source, (*target[:2], ""))}

    def is_open(self, flow: ObservedFlow) -> bool:
        """Return whether any probe succeeded between the flow's nodes.

        A target without a node, such as a cluster IP, matches any node of its region.
        """
        return (_locate(flow.source), _locate(flow.target)) in self._open


def _locate(participant: Participant) -> _Location:
    return participant.region, participant.family, participant.node


def is_intended(intent: PolicyPlan, flow: ObservedFlow) -> bool | None:
    """Return True if the flow must be allowed, False if it must be denied, and None if that is unspecified.

    Undeclared flows of database pods must be denied. Unspecified are flows between other pods, flows from a pod's own
    node (kubelet probes), and queries to a remote cluster's DNS, which has the same labels as the local one.
    """
    source, target, trial = flow.source, flow.target, flow.trial
    if trial.mode is ProbeMode.SPOOFED:
        return False  # regardless of the target
    if is_dns_query(flow):
        return True if role_of(source) and source.region == target.region else None
    if DATABASE not in (role_of(source), role_of(target)):
        return None
    if source.kind is PeerKind.NODE and (source.region, source.node or source.name) == (target.region, target.node):
        return None
    declared = trial.protocol == "TCP" and trial.port in intent.ports(
        (role_of(source), source.region), (role_of(target), target.region)
    )
    if intent.ingress_only and not declared and role_of(target) != DATABASE:
        return None
    if trial.mode is ProbeMode.NODE_PORT and declared:
        return None  # SNAT gives it a node's address, and the intent covers only pods
    if not declared and trial.protocol == "TCP" and any(_may_cover(external, flow) for external in intent.external):
        return None  # permitted, but whether a CIDR covers pods and nodes depends on the CNI
    return declared


def _may_cover(external: ExternalFlow, flow: ObservedFlow) -> bool:
    """Return whether a probed flow may match `external`, a declared flow between the database and outside hosts.

    A DNS name in the declaration matches any outside host.
    """
    peer, pod = (flow.source, flow.target) if external.ingress else (flow.target, flow.source)
    if external.regions and pod.region not in external.regions:
        return False
    by_name = bool(external.dns_names) and peer.kind is PeerKind.OUTSIDE
    by_address = any(peer.ip in cidr for cidr in external.cidrs)
    return role_of(pod) == DATABASE and flow.trial.port in external.ports and (by_name or by_address)


def is_dns_query(flow: ObservedFlow) -> bool:
    """Return whether the flow is a query to any cluster's DNS."""
    trial = flow.trial
    return flow.target.kind is PeerKind.DNS and trial.port == DNS_PORT and trial.protocol in DNS_PROTOCOLS


def is_local_dns_query(flow: ObservedFlow) -> bool:
    """Return whether the flow is a query to the DNS of the source's cluster."""
    return is_dns_query(flow) and flow.target.region == flow.source.region


def intent_of(plan: Plan) -> PolicyPlan:
    """Return the `policy` section of the plan (its roles and allowed flows), or an empty one if there is none."""
    return plan.policy or PolicyPlan()


def planned_pod(plan: Plan, region: str) -> Endpoint:
    """Return a database pod with only the planned labels, for a region that has none yet."""
    member = next(member for member in planned_members(plan) if member.region == region)
    database = database_of(plan)
    return Endpoint(
        name=member.pod,
        kind=EndpointKind.POD,
        address=plan.region(region).pod_cidrs[0][1],
        cluster=region,
        namespace=database.namespace(region),
        node=f"node of {region}",
        service_account=database.service_account_in(region),
        labels=intent_of(plan).labels(DATABASE, region) if plan.protects_database else {},
    )


def database_pods(plan: Plan, policies: Policies) -> list[PolicyEndpoint]:
    """Return the database's pods, regardless of their labels."""
    database = database_of(plan)
    planned = {(member.region, database.namespace(member.region), member.pod) for member in planned_members(plan)}
    return [
        pod for pod in policies.endpoints if pod.database_controller or (pod.region, pod.namespace, pod.name) in planned
    ]


def database_endpoints(plan: Plan, policies: Policies, region: str) -> list[Endpoint]:
    """Return a region's database pods as endpoints for policy evaluation, or one planned pod if it has none."""
    planned = planned_pod(plan, region)
    pods = [
        replace(
            planned,
            name=pod.name,
            address=pod.address or planned.address,
            service_account=pod.service_account,
            labels=dict(pod.labels),
        )
        for pod in database_pods(plan, policies)
        if pod.region == region
    ]
    return pods or [planned]
