"""Network policy denies undeclared traffic, including bypass attempts."""

from collections.abc import Hashable, Iterator

from meshproof import Finding, PathRef, Plan, RegionRef, Verdict, gap_findings, requirement
from meshproof.analysis.formation.members import database_of
from meshproof.analysis.policy.conformance.access_table import render_access_table
from meshproof.analysis.policy.conformance.closed_world import undeclared_flow_findings
from meshproof.analysis.policy.conformance.flows import (
    check_denied,
    flows_by_intent,
    observed_flows,
    probe_gaps,
    unused_test_pods,
)
from meshproof.analysis.policy.conformance.observed import (
    PROPAGATION_MODES,
    FlowResult,
    ObservedFlow,
    intent_of,
    role_of,
)
from meshproof.analysis.policy.conformance.predicted import shared_predictor
from meshproof.analysis.policy.conformance.scans import ingress_coverage, sampling_remarks, scan_findings, scans_from
from meshproof.analysis.policy.model import Direction
from meshproof.model.cidr import overlaps
from meshproof.model.facts import (
    Enforcement,
    PeerKind,
    Policies,
    ProbeMode,
)
from meshproof.model.facts.policy import INGRESS_SCANS, NODE_PROBES_DISABLED, TEST_PODS_UNUSED
from meshproof.model.formatting import format_list
from meshproof.model.plan import DATABASE
from meshproof.storage.evidence import Evidence
from meshproof.suites import skips

_MAX_LISTED_GAPS = 3
_NO_LISTENERS = "UDP and SCTP denials follow from the policy objects; to probe them, set probes.workload_access: listen"

_INGRESS_ONLY = skips.not_applicable_if(lambda plan: intent_of(plan).ingress_only, "the file sets policy.ingress_only")


@requirement("NET-POL-007", needs=["policy"], optional_facts=["enforcement"], predicted_skip=skips.no_database_sender)
def test_undeclared_ports_are_denied(
    plan: Plan, policies: Policies, enforcement: Enforcement, evidence: Evidence
) -> Verdict:
    evidence.text("access.md", render_access_table(plan, policies, enforcement))
    return check_undeclared_ports(plan, policies, enforcement)


def check_undeclared_ports(plan: Plan, policies: Policies, enforcement: Enforcement) -> Verdict:
    """Verify that only the declared ports are open between database pods (NET-POL-007)."""
    predictor = shared_predictor(policies, plan, enforcement.participants)
    excess, unknown = undeclared_flow_findings(plan, policies, enforcement, None)
    without_listeners = _regions_without_listeners(enforcement)
    scans = scans_from(enforcement, database=True)
    open_ports, scan_gaps = scan_findings(scans, predictor)
    return check_denied(
        [flow for flow in _undeclared_flows(plan, enforcement) if flow.between(DATABASE, DATABASE)],
        predictor,
        enforcement,
        expected="only the declared ports are open between database pods",
        key=lambda flow: (flow.source.region, flow.target.region, flow.trial.protocol),
        required=_required_between_database_pods(plan, without_listeners),
        gaps=[
            *unknown,
            *probe_gaps(enforcement),
            *gap_findings(enforcement.gaps_naming("sweeps")),
            *scan_gaps,
            *_ipv6_gaps(plan, enforcement),
        ],
        violations=[*open_ports, *excess],
        what="probes of undeclared ports between database pods",
        remarks=[
            *_sctp_remarks(enforcement),
            *([_NO_LISTENERS] if without_listeners else []),
            *sampling_remarks(scans),
        ],
    )


def _regions_without_listeners(enforcement: Enforcement) -> set[str]:
    senders = {flow.source for flow in observed_flows(enforcement) if flow.source.kind is PeerKind.MEMBER}
    return {pod.region for pod in senders if pod.role == DATABASE and not pod.listening}


def _required_between_database_pods(plan: Plan, without_listeners: set[str]) -> dict[Hashable, str]:
    """Return the required probes of undeclared ports, as {(source region, target region, protocol): description}.

    They run between the database pods of different regions. UDP is not required toward regions in `without_listeners`.
    """
    names = [region.name for region in plan.regions]
    return {
        (a, b, protocol): PathRef(
            f"undeclared {protocol} ports, {DATABASE} pods of " + RegionRef(a), f"{DATABASE} pods of " + RegionRef(b)
        )
        for a in names
        for b in names
        for protocol in (("TCP",) if b in without_listeners else ("TCP", "UDP"))
        if a != b
    }


@requirement("NET-POL-011", needs=["policy"], optional_facts=["enforcement"])
def test_undeclared_ingress_is_denied(plan: Plan, policies: Policies, enforcement: Enforcement) -> Verdict:
    """Verify that ingress to database pods is limited to the declared roles and ports (NET-POL-011)."""
    excess, unknown = undeclared_flow_findings(plan, policies, enforcement, Direction.INGRESS)
    predictor = shared_predictor(policies, plan, enforcement.participants)
    scans = scans_from(enforcement, database=False)
    open_ports, scan_gaps = scan_findings(scans, predictor)
    coverage, scan_remarks = ingress_coverage(scans, enforcement, predictor)
    probes = "probes from pods" if enforcement.gaps_naming(NODE_PROBES_DISABLED) else "probes"
    required = _required_from_pods_without_role(plan)
    return check_denied(
        [
            flow
            for flow in _undeclared_flows(plan, enforcement)
            if flow.trial.mode is ProbeMode.SPOOFED
            or (role_of(flow.target) == DATABASE and role_of(flow.source) != DATABASE)
        ],
        predictor,
        enforcement,
        expected="database pods accept only the declared roles on the declared ports",
        key=lambda flow: (flow.source.region, flow.target.region, flow.trial.port),
        required=required,
        violations=[*excess, *open_ports],
        gaps=[
            *unknown,
            *probe_gaps(enforcement),
            *gap_findings(enforcement.gaps_naming(INGRESS_SCANS)),
            *scan_gaps,
            *_node_port_and_spoofing_gaps(enforcement),
            *_ipv6_gaps(plan, enforcement),
        ],
        what=f"{probes} and a scan of {coverage}" if coverage else f"{probes} to selected ports",
        remarks=[
            *_node_port_remarks(enforcement),
            *_spoofing_remarks(enforcement),
            *(["NodePorts and spoofing were not tested over IPv6"] if plan.dual_stack else []),
            *scan_remarks,
        ],
    )


def _required_from_pods_without_role(plan: Plan) -> dict[Hashable, str]:
    """Return the required probes of database ports, as {(source region, target region, port): description}.

    They are sent by pods without a policy role. Ports that are declared open to the source's pod CIDR are left out.
    """
    names = [region.name for region in plan.regions]
    return {
        (a, b, port): PathRef(
            f"TCP {port}, pods of " + RegionRef(a) + " without a role", f"{DATABASE} pods of " + RegionRef(b)
        )
        for a in names
        for b in names
        for port in database_of(plan).ports
        if not _is_open_to_pod_cidr(plan, a, b, port)
    }


@requirement(
    "NET-POL-013",
    needs=["policy"],
    optional_facts=["enforcement"],
    skip_if=[_INGRESS_ONLY],
    predicted_skip=skips.no_database_sender,
)
def test_undeclared_egress_is_denied(plan: Plan, policies: Policies, enforcement: Enforcement) -> Verdict:
    """Verify that egress from database pods is limited to the declared roles and DNS (NET-POL-013)."""
    excess, unknown = undeclared_flow_findings(plan, policies, enforcement, Direction.EGRESS)
    required: dict[Hashable, str] = {
        (region.name, PeerKind.NO_ROLE): PathRef(f"{DATABASE} pods of " + RegionRef(region.name), "pods without a role")
        for region in plan.regions
    }
    if plan.egress:
        required |= {
            (region.name, PeerKind.OUTSIDE): PathRef(
                f"{DATABASE} pods of " + RegionRef(region.name), f"external host {plan.egress.address}"
            )
            for region in plan.regions
        }
    return check_denied(
        [
            flow
            for flow in _undeclared_flows(plan, enforcement)
            if role_of(flow.source) == DATABASE and role_of(flow.target) != DATABASE
        ],
        shared_predictor(policies, plan, enforcement.participants),
        enforcement,
        expected="database pods reach only the declared destinations and cluster DNS",
        key=lambda flow: (flow.source.region, flow.target.kind),
        required=required,
        violations=excess,
        gaps=[*unknown, *probe_gaps(enforcement), *_ipv6_gaps(plan, enforcement)],
        what="probes of undeclared egress from database pods",
    )


def _is_open_to_pod_cidr(plan: Plan, source: str, target: str, port: int) -> bool:
    """Return whether the environment file opens the target's database port to the source region's pod CIDR."""
    flows = (flow for flow in intent_of(plan).external_flows(target, ingress=True) if port in flow.ports)
    return any(overlaps(plan.region(source).pod_cidrs, cidr) for flow in flows for cidr in flow.cidrs)


def _undeclared_flows(plan: Plan, enforcement: Enforcement) -> list[ObservedFlow]:
    """Return the probed flows that the environment file does not declare.

    A UDP probe to a real database pod without a listener is included only if it passed, because a missing reply would
    not show that policy denied it.
    """
    return [
        flow
        for flow in flows_by_intent(enforcement, intent_of(plan))[False]
        if flow.trial.mode not in PROPAGATION_MODES
        and (
            (flow.target.kind, flow.trial.protocol) != (PeerKind.MEMBER, "UDP")
            or flow.has_listener
            or flow.result is FlowResult.PASSED
        )
    ]


def _sctp_remarks(enforcement: Enforcement) -> Iterator[str]:
    if regions := [gap.region for gap in enforcement.gaps_naming("sctp")]:
        yield f"SCTP was not probed on nodes of {format_list(regions)} that lack it: a run loads no kernel module"


def _ipv6_gaps(plan: Plan, enforcement: Enforcement) -> Iterator[Finding]:
    for region in () if plan.dual_stack else enforcement.ipv6 or ():
        observed = "their IPv6 addresses were not probed: set regions[].ipv6_pod_cidr"
        yield Finding("pods of " + RegionRef(region), "probes of every IP family", observed)


def _spoofing_remarks(enforcement: Enforcement) -> Iterator[str]:
    if skipped := enforcement.gaps_naming("spoofing-disabled"):
        detail = format_list((f"{gap.subject}: {gap.error}" for gap in skipped), limit=_MAX_LISTED_GAPS)
        yield f"source address spoofing was not tested: {detail}"


def _node_port_remarks(enforcement: Enforcement) -> Iterator[str]:
    for gap in enforcement.gaps_naming(NODE_PROBES_DISABLED):
        yield f"{gap.subject} was not probed: that {gap.error}"
    if unused := unused_test_pods(enforcement):
        regions = format_list(gap.region for gap in unused)
        yield f"NodePorts and spoofing need database test pods, and were not tested in {regions}: {unused[0].error}"
    if closed := enforcement.gaps_naming("closed-node-ports"):
        detail = format_list((f"{gap.region}: {gap.subject}: {gap.error}" for gap in closed), limit=_MAX_LISTED_GAPS)
        yield f"NodePorts were not tested where a firewall or a policy blocks the control: {detail}"


def _node_port_and_spoofing_gaps(enforcement: Enforcement) -> Iterator[Finding]:
    failed = enforcement.gaps_naming("node-ports", "spoofing")
    yield from gap_findings(failed)
    reported = enforcement.gaps_naming("node-ports", "closed-node-ports", TEST_PODS_UNUSED, NODE_PROBES_DISABLED)
    if not reported and not any(trial.mode is ProbeMode.NODE_PORT for trial in enforcement.trials):
        yield Finding("NodePorts", "a test for policy bypass", "not probed: this needs hostNetwork probe pods")
