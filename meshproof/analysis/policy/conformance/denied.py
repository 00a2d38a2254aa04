"""Report the required connections that the policy objects deny, unless a probe has decided them."""

from collections.abc import Iterable, Sequence
from dataclasses import replace

from meshproof.analysis.policy.cluster_dns import DNS_PORT
from meshproof.analysis.policy.conformance import deciders
from meshproof.analysis.policy.conformance.observed import (
    FlowResult,
    ObservedFlow,
    format_protocol_port,
    intent_of,
    role_of,
)
from meshproof.analysis.policy.conformance.predicted import explain_decider
from meshproof.analysis.policy.conformance.required import DeniedConnection, RequiredConnections
from meshproof.analysis.policy.model import Direction, Engine
from meshproof.model.facts import PeerKind
from meshproof.model.formatting import format_list, grouped
from meshproof.model.layer import Layer
from meshproof.model.plan import DATABASE
from meshproof.model.subjects import PathRef, Subject, Traffic
from meshproof.model.verdict import Finding, Setting

_IDENTITIES = "NET-POL-016"
"""The requirement on pod identities. A denial can follow from it or from a cause of it, such as a missing label."""


def not_overruled(denied: Iterable[DeniedConnection], probes: Iterable[ObservedFlow]) -> list[DeniedConnection]:
    """Return the connections in `denied`, which policy is predicted to deny, minus those for which a probe passed.

    A probe with a test pod does not count for a real pod.
    """
    passed = grouped(
        (_probed_case(probe), probe) for probe in probes if probe.direct and probe.result is FlowResult.PASSED
    )

    def has_passed(connection: DeniedConnection) -> bool:
        candidates = passed.get(_case(connection), ())
        return any(
            connection.source.includes(probe.source) and connection.target.includes(probe.target)
            for probe in candidates
        )

    return [connection for connection in denied if not (connection.is_probed and has_passed(connection))]


def not_reported(denied: Iterable[DeniedConnection], blocked: Iterable[ObservedFlow]) -> list[DeniedConnection]:
    """Return the connections in `denied`, minus those with a `blocked` probe of the same roles, regions and port.

    The findings on those probes report them already.
    """
    reported = {(role_of(probe.source), role_of(probe.target), _probed_case(probe)) for probe in blocked}
    return [
        connection
        for connection in denied
        if (connection.source.role, connection.target.role, _case(connection)) not in reported
    ]


def _probed_case(probe: ObservedFlow) -> tuple[str, str, str, int, int]:
    return probe.source.region, probe.target.region, probe.trial.protocol, probe.trial.port, probe.target.family


def _case(connection: DeniedConnection) -> tuple[str, str, str, int, int]:
    flow = connection.denial.flow
    port = DNS_PORT if connection.target.kind is PeerKind.DNS else flow.port  # a probe has the port before DNAT
    return connection.source.region, connection.target.region, flow.protocol.value, port, flow.family


def denial_findings(denied: Sequence[DeniedConnection], required: RequiredConnections) -> list[Finding]:
    """Return a violation for each group of denied connections with the same roles, regions and denying rule."""
    is_root = not all(_may_lack_identity(connection, required) for connection in denied)
    groups = grouped(
        ((_subject(connection), connection.denial.direction, connection.denial.decision), connection)
        for connection in denied
    )
    return [_finding(group, required, is_root=is_root) for group in groups.values()]


def describe_denial(connection: DeniedConnection) -> str:
    """Return "policy denies it at NAMESPACE/POD (DIRECTION: REASON)"."""
    denial, pod = connection.denial, connection.denial.pod
    reason = explain_decider(denial.decision, pod.cluster)
    return f"policy denies it at {pod.namespace}/{pod.name} ({denial.direction.value}: {reason})"


def _subject(connection: DeniedConnection) -> Subject:
    family = " (IPv6)" if connection.denial.flow.family == 6 else ""
    return PathRef(connection.source.description + family, connection.target.description + family)


def _finding(group: list[DeniedConnection], required: RequiredConnections, *, is_root: bool) -> Finding:
    first = group[0]
    traffic = dict.fromkeys(
        Traffic(connection.denial.flow.protocol.value, connection.denial.flow.port) for connection in group
    )
    ports = format_list(format_protocol_port(kind.protocol, kind.port) for kind in traffic)
    setting = _setting(first, ports, required)
    # It may be the Service's target port that is wrong, and not the policy.
    is_translated = first.target.kind is PeerKind.DNS and any(kind.port != DNS_PORT for kind in traffic)
    return Finding(
        Subject(_subject(first), _subject(first), *traffic),
        f"{ports} to be allowed",
        f"{ports}: {describe_denial(first)}",
        layer=Layer.POLICY,
        setting=replace(setting, is_root=is_root and not is_translated) if setting else None,
        symptom_of="NET-DNS-004" if is_translated else _IDENTITIES,
    )


def _setting(connection: DeniedConnection, ports: str, required: RequiredConnections) -> Setting | None:
    denial = connection.denial
    is_ingress = denial.direction is Direction.INGRESS
    peers, peer = (connection.source, denial.flow.source) if is_ingress else (connection.target, denial.flow.target)
    traffic = f"{ports} {'from' if is_ingress else 'to'} the {peers.description}"
    if peers.kind is PeerKind.OUTSIDE:
        traffic = f"{ports} {'from' if is_ingress else 'to'} {peers.description}"
    elif peers.kind is PeerKind.MEMBER and peers.role != DATABASE:
        traffic += f", such as {peer.namespace}/{peer.name}"
    return required.denying_subject(connection) or deciders.denying_policy(required.snapshot, denial, traffic)


def _may_lack_identity(connection: DeniedConnection, required: RequiredConnections) -> bool:
    """Return whether a connection may be denied because policy does not recognize a pod, although the rules are right.

    That is possible if a database pod lacks its planned labels, or if Calico must know a pod of another cluster.
    """
    ends = connection.source, connection.target
    is_remote = len({end.region for end in ends if end.region}) > 1
    if is_remote and required.snapshot.engine is Engine.CALICO:
        return True
    if not required.plan.protects_database:
        return False
    for end in (end for end in ends if end.role == DATABASE):
        planned = intent_of(required.plan).labels(DATABASE, end.region)
        if not planned.items() <= end.endpoints[0].labels.items():
            return True
    return False
