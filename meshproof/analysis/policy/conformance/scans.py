"""Derive findings and the coverage from port scans."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from meshproof.analysis.formation.connections import declared_open_ports
from meshproof.analysis.policy.conformance.flows import not_denied_finding
from meshproof.analysis.policy.conformance.observed import (
    ObservedFlow,
    describe_participant,
    intent_of,
    is_intended,
    role_of,
)
from meshproof.analysis.policy.conformance.predicted import PolicyPredictor
from meshproof.analysis.policy.conformance.resets import UNEXPLAINED_RESET, resets_of
from meshproof.analysis.policy.sets import IntervalSet
from meshproof.model.facts import Enforcement, FlowTrial, Participant, PeerKind, PortScan, ProbeOutcome
from meshproof.model.formatting import format_list, grouped, pluralize
from meshproof.model.plan import DATABASE
from meshproof.model.subjects import PathRef
from meshproof.model.values import LAST_PORT
from meshproof.model.verdict import Finding

_MAX_LISTED_PORTS = 8


@dataclass(frozen=True)
class Scan:
    """A port scan, with its source and target as participants instead of indexes.

    Attributes:
        filter_resets: the TCP resets from the target's address come from a packet filter, and not from closed ports.
        refusing: the target resets even declared connections, so a reset does not show that policy admits a port.
    """

    port_scan: PortScan
    source: Participant
    target: Participant
    filter_resets: bool
    refusing: bool

    @property
    def ports(self) -> Sequence[int]:
        """The ports that were tried."""
        return self.port_scan.ports or range(self.port_scan.first, self.port_scan.last + 1)

    @property
    def reached(self) -> Sequence[int]:
        """The ports on which the target itself responded."""
        if self.refusing and self.port_scan.protocol == "TCP":
            return self.port_scan.accepted or ()
        if self.filter_resets and self.port_scan.accepted is not None:
            return self.port_scan.accepted
        return self.port_scan.reached

    @property
    def origin(self) -> str:
        """The scanning pod's place relative to the target: "from the same node" or "from another node"."""
        is_local = (self.source.region, self.source.node) == (self.target.region, self.target.node)
        return "from the same node" if is_local else "from another node"

    def flow(self, port: int, outcome: ProbeOutcome) -> ObservedFlow:
        """Return one port of this scan as an `ObservedFlow` with the given outcome."""
        trial = FlowTrial(self.port_scan.source, self.port_scan.target, self.port_scan.protocol, port, outcome)
        return ObservedFlow(self.source, self.target, trial)

    def __str__(self) -> str:
        port_scan = self.port_scan
        return (
            f"{len(port_scan.ports)} of " if port_scan.ports else ""
        ) + f"{port_scan.protocol} {port_scan.first}-{port_scan.last}"


def scans_from(enforcement: Enforcement, *, database: bool) -> list[Scan]:
    """Return the port scans that database pods sent or, if `database` is false, those that all other pods sent."""
    scans, resets = [], resets_of(enforcement)
    for port_scan in enforcement.sweeps:
        source, target = enforcement.participants[port_scan.source], enforcement.participants[port_scan.target]
        if (role_of(source) == DATABASE) is database:
            scans.append(
                Scan(
                    port_scan, source, target, port_scan.target in resets.filtered, port_scan.target in resets.refusing
                )
            )
    return scans


def scan_findings(scans: Iterable[Scan], predictor: PolicyPredictor) -> tuple[list[Finding], list[Finding]]:
    """Return (violations, inconclusive findings) for the undeclared ports that scans found open.

    An incomplete scan is inconclusive. So is an open port if the result does not apply to the real pods.
    """
    violations: list[Finding] = []
    gaps: list[Finding] = []
    intent = intent_of(predictor.plan)
    for scan in scans:
        gaps += _incomplete(scan, predictor)
        reached = (scan.flow(port, ProbeOutcome.OPEN) for port in scan.reached)
        undeclared = (flow for flow in reached if is_intended(intent, flow) is False)
        groups = grouped(
            ((predictor.unrepresentative_reason(flow), predictor.disagrees(flow)), flow) for flow in undeclared
        )
        for (reason, _), flows in groups.items():
            finding = _open_ports(scan, flows, predictor)
            if reason:
                gaps.append(replace(finding, observed=f"{finding.observed}; {reason}", cause=None))
            else:
                violations.append(finding)
    return violations, gaps


def _open_ports(scan: Scan, flows: list[ObservedFlow], predictor: PolicyPredictor) -> Finding:
    ports = _format_ports(flow.trial.port for flow in flows)
    observed = f"{pluralize(len(flows), 'undeclared port')} open in a scan of {scan}: {ports}"
    return replace(
        not_denied_finding(flows[:1], predictor),
        expected="only declared ports to be open",
        observed="; ".join(filter(None, (observed, predictor.explain(flows[0])))),
    )


def _incomplete(scan: Scan, predictor: PolicyPredictor) -> Iterator[Finding]:
    source, target, port_scan = scan.source, scan.target, scan.port_scan
    subject = PathRef(describe_participant(source), describe_participant(target) + f", {scan}")
    if port_scan.undecided:
        observed = f"no result for {pluralize(len(port_scan.undecided), 'port')}: {_format_ports(port_scan.undecided)}"
        if port_scan.timed_out:
            observed += f"; time ran out after {port_scan.seconds:.0f} s"
            observed += "" if port_scan.ports else " (--port-scan sample needs less)"
        yield Finding(subject, "a result for every port", observed)
    if scan.refusing and len(scan.reached) < len(port_scan.reached):
        yield Finding(subject, "a conclusive scan", UNEXPLAINED_RESET)
    elif port_scan.control is False:
        yield Finding(subject, "a conclusive scan", "a positive control was missing or failed")
    elif port_scan.lossy:
        counts = ", then ".join(f"{lost} of {sent}" for lost, sent in port_scan.loss)
        yield Finding(subject, "a conclusive scan", f"{counts} control SYNs were lost during the scan")
    declared = declared_open_ports(predictor.plan, (role_of(source), source.region), (role_of(target), target.region))
    if port_scan.protocol == "TCP" and (missed := declared.intersection(scan.ports).difference(port_scan.reached)):
        observed = f"{format_list(sorted(missed))} did not respond"
        yield Finding(subject, "the declared ports to respond (control)", observed)


def ingress_coverage(
    scans: Sequence[Scan], enforcement: Enforcement, predictor: PolicyPredictor
) -> tuple[str, list[str]]:
    """Return a text on how many ports of the real database pods were scanned ("" if none), and remarks on limits.

    An example is "all 65,535 TCP ports of 3 pods from the same node".
    """
    if not scans:
        return "", ["no port scan was made: ports that were not probed are judged by the policy objects"]
    remarks = []
    covered = {pod: (0, "") for pod in enforcement.participants if (pod.kind, pod.role) == (PeerKind.MEMBER, DATABASE)}
    for scan in scans:
        unsent = _denied_at_source(scan, predictor)
        covered[scan.target] = len(scan.ports) - len(unsent.union(scan.port_scan.undecided)), scan.origin
        if unsent:
            remarks.append(f"policy denies the scanning pod in {scan.source.region} TCP {_format_ports(unsent)}")
    remarks += sampling_remarks(scans)
    if filtered := [describe_participant(scan.target) for scan in scans if scan.filter_resets]:
        remarks.append(f"a filter resets connections to {format_list(filtered)}, so only listening ports can be found")
    pods_by_count = grouped((count, (pod.region, pod.name)) for pod, count in covered.items())
    phrases = [_describe_count(*count, len(set(pods))) for count, pods in sorted(pods_by_count.items())]
    return format_list(phrases), list(dict.fromkeys(remarks))


def sampling_remarks(scans: Iterable[Scan]) -> list[str]:
    """Return a remark for each reason why scans were limited to a sample."""
    limited = grouped((scan.port_scan.limited_by, describe_participant(scan.target)) for scan in scans)
    return [
        f"the ports of {format_list(dict.fromkeys(pods))} were sampled: {reason}"
        for reason, pods in limited.items()
        if reason
    ]


def _describe_count(ports: int, origin: str, pods: int) -> str:
    share = "all" if ports == LAST_PORT else f"{ports:,} of"
    return f"{share} {LAST_PORT:,} TCP ports of {pluralize(pods, 'pod')} {origin}".strip()


def _denied_at_source(scan: Scan, predictor: PolicyPredictor) -> set[int]:
    """Return the scanned ports that policy denies at the scanning pod itself, so that no probe left it."""
    denied: set[int] = set()
    for first, last in predictor.port_classes:
        if predictor.denial_at_probe(scan.flow(last, ProbeOutcome.DROPPED)):
            denied.update(range(first, last + 1))
    return denied.intersection(scan.ports)


def _format_ports(ports: Iterable[int]) -> str:
    """Collapse consecutive ports: "1-21 and 8081"."""
    runs = IntervalSet.of((port, port) for port in ports).intervals
    ranges = (str(first) if first == last else f"{first}-{last}" for first, last in runs)
    return format_list(ranges, limit=_MAX_LISTED_PORTS)
