"""Verify that network policy allows the declared connections (NET-POL-005, 009, 012)."""

from collections.abc import Container, Hashable, Iterable, Iterator
from dataclasses import replace
from itertools import product

from meshproof import Finding, PathRef, Plan, RegionRef, Verdict, not_applicable, not_tested, requirement
from meshproof.analysis.formation.connections import declared_open_ports
from meshproof.analysis.formation.members import database_of
from meshproof.analysis.policy.cluster_dns import DNS_PORT
from meshproof.analysis.policy.conformance.flows import (
    check_allowed,
    flows_by_intent,
    observed_flows,
    unused_test_pods,
)
from meshproof.analysis.policy.conformance.observed import (
    DNS_PROTOCOLS,
    FlowResult,
    ObservedFlow,
    format_protocol_port,
    intent_of,
    is_local_dns_query,
    role_of,
)
from meshproof.analysis.policy.conformance.queries import DatabaseQueries, with_observed_nameservers
from meshproof.analysis.policy.conformance.required import required_connections
from meshproof.model.facts import (
    Dns,
    Enforcement,
    PeerKind,
    Policies,
)
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.layer import Layer
from meshproof.model.plan import CLIENT, DATABASE
from meshproof.model.subjects import locate
from meshproof.model.verdict import with_findings
from meshproof.suites import skips


@requirement(
    "NET-POL-005", needs=["policy"], optional_facts=["enforcement", "policy"], predicted_skip=skips.no_database_sender
)
def test_database_pods_reach_peers_and_dependencies(
    plan: Plan, policies: Policies, enforcement: Enforcement
) -> Verdict:
    """Verify that database pods reach each other and their declared dependencies (NET-POL-005)."""
    cases = _ports_by_target_role(plan, policies, enforcement)
    expected = "database pods reach those of every region, and their dependencies, on the declared ports"
    denied = list(required_connections(policies, plan).denied_from_database())
    if not denied and not any(cases.values()):
        return not_applicable(expected, "policy.allow declares no such connection")
    verdict = check_allowed(
        plan,
        policies,
        enforcement,
        _intended_flows_between(plan, enforcement, sources=[DATABASE], targets=cases),
        expected=expected,
        key=lambda flow: (role_of(flow.target), (flow.source.region, flow.target.region, flow.trial.port)),
        required={
            (role, key): name
            for role, ports in cases.items()
            for key, name in _describe_required(ports, DATABASE, role).items()
        },
        what="connections from database pods to peers and dependencies",
        denied=denied,
    )
    connected = _connected_regions(plan, enforcement)
    if violations := [_with_refuted_answers(plan, finding, connected) for finding in verdict.violations]:
        verdict = replace(verdict, findings=(*violations, *verdict.gaps))
    return replace(verdict, remarks=(*verdict.remarks, *_ambient_mode_remarks(plan, policies)))


def _ports_by_target_role(
    plan: Plan, policies: Policies, enforcement: Enforcement
) -> dict[str, set[tuple[str, str, int]]]:
    """Return, by target role, the (source region, target region, port) that database pods must reach in probes.

    The database's own role comes first.
    """
    alone = _regions_without_peer(enforcement)
    peers = {(a, b, port) for a, b, port in _declared_ports(plan, DATABASE, DATABASE) if a != b or a not in alone}
    others = {role.name for role in intent_of(plan).roles} - {DATABASE}
    return {DATABASE: peers} | {role: _dependency_ports(plan, policies, role) for role in sorted(others)}


def _regions_without_peer(enforcement: Enforcement) -> set[str]:
    """Return the regions that have a single database pod and no usable test pod, and so no local peer."""
    real = [
        participant.region
        for participant in enforcement.participants
        if (participant.kind, participant.role, participant.family) == (PeerKind.MEMBER, DATABASE, 4)
    ]
    return {gap.region for gap in unused_test_pods(enforcement) if real.count(gap.region) == 1}


def _connected_regions(plan: Plan, enforcement: Enforcement) -> set[tuple[str, str]]:
    """Return the (source, target) regions between which a real database pod accepted a peer on the RPC port.

    A pair is left out if a connection from a real database pod failed, even if one from a test pod succeeded.
    """
    accepted, failed = set(), set()
    for flow in _intended_flows_between(plan, enforcement, sources=[DATABASE], targets=[DATABASE]):
        if flow.target.kind is not PeerKind.MEMBER or flow.trial.port != database_of(plan).rpc_port:
            continue
        pair = flow.source.region, flow.target.region
        if flow.result is FlowResult.PASSED:
            accepted.add(pair)
        elif flow.source.kind is PeerKind.MEMBER:
            failed.add(pair)
    return accepted - failed


def _with_refuted_answers(plan: Plan, finding: Finding, connected: Container[tuple[str, str]]) -> Finding:
    """Return a blocked flow's finding, limited to refuting pod connectivity unless it also threatens survival.

    It threatens survival, and is returned unchanged, if the flow is on the RPC port between regions and either a policy
    denies it or the region pair is not in `connected`. Otherwise its `refutes` is set to ("pods",).
    """
    location = locate(finding.subject)
    has_rpc = any(traffic.port == database_of(plan).rpc_port for traffic in location.traffic)
    pairs = [(source.region, target.region) for source, target in product(location.places, location.targets)]
    remote = [(source, target) for source, target in pairs if source != target]
    is_denied = finding.layer is Layer.POLICY
    is_cut = any(is_denied or pair not in connected for pair in remote)
    return finding if has_rpc and is_cut else replace(finding, refutes=("pods",))


def _ambient_mode_remarks(plan: Plan, policies: Policies) -> Iterator[str]:
    """Yield a remark for each database in Istio's ambient mode. Probe pods opt out, and do not use its HBONE tunnel."""
    for namespace in policies.namespaces:
        has_database = namespace.name == database_of(plan).namespace(namespace.region)
        if has_database and ("istio.io/dataplane-mode", "ambient") in namespace.labels:
            yield f"the database of {namespace.region} is in Istio's ambient mode, so policy must also allow TCP 15008"


@requirement(
    "NET-POL-009",
    needs=["policy"],
    optional_facts=["enforcement", "policy"],
    refined_by=["dns"],
    predicted_skip=skips.no_database_sender,
)
def test_database_pods_reach_dns(plan: Plan, policies: Policies, enforcement: Enforcement, dns: Dns) -> Verdict:
    """Verify that database pods reach their cluster DNS over UDP and TCP (NET-POL-009)."""
    policies = with_observed_nameservers(plan, policies, dns)
    probes = [flow for flow in observed_flows(enforcement) if is_local_dns_query(flow)]
    queries = DatabaseQueries(plan, policies, [flow for flow in probes if role_of(flow.source) == DATABASE])
    verdict = check_allowed(
        plan,
        policies,
        enforcement,
        queries.probes,
        expected="database pods reach their cluster DNS over UDP and TCP",
        key=lambda flow: (flow.source.region, flow.trial.protocol),
        required={
            (region.name, protocol): f"{protocol} {DNS_PORT} from {DATABASE} pods of "
            + RegionRef(region.name)
            + " to its DNS"
            for region in plan.regions
            for protocol in DNS_PROTOCOLS
        },
        what="DNS queries from database pods",
        denied=queries.denied(),
        gaps=queries.doubts(),
    )
    violations = tuple(queries.with_service_as_cause(finding, dns) for finding in verdict.violations)
    if violations != verdict.violations:
        verdict = with_findings(verdict, violations=violations, gaps=verdict.gaps)
    return replace(verdict, remarks=(*verdict.remarks, *queries.remarks()))


def _no_clients(plan: Plan) -> Verdict | None:
    if any(flow.source != DATABASE for flow in intent_of(plan).all_flows):
        return None
    return not_applicable("", "policy.allow declares no clients of the database")


def _only_external_clients(plan: Plan) -> Verdict | None:
    if any(flow.source != DATABASE for flow in intent_of(plan).allow):
        return None
    return not_applicable("", "policy.allow declares only external clients, which cannot be probed")


def _no_client_sender(fleet: Fleet, policies: Policies) -> Verdict | None:
    if skip := _only_external_clients(fleet.plan):
        return skip
    if Capability.WORKLOAD_PROBES in fleet.effective_capabilities:
        return None
    clients = {flow.source for flow in intent_of(fleet.plan).allow if flow.target == DATABASE} - {DATABASE}
    for role in sorted(clients):
        if not _has_test_pods(fleet.plan, role) and _regions_with(fleet.plan, policies, role):
            return not_tested("", f"needs probes.workload_access: send, for the role {role}")
    return None


@requirement(
    "NET-POL-012",
    needs=["policy"],
    optional_facts=["enforcement"],
    skip_if=[_no_clients],
    predicted_skip=_no_client_sender,
)
def test_declared_clients_reach_sql(plan: Plan, policies: Policies, enforcement: Enforcement) -> Verdict:
    """Verify that each declared client role reaches the database (NET-POL-012)."""
    denied = list(required_connections(policies, plan).denied_to_database())
    if not denied and (skip := _only_external_clients(plan)):
        return skip
    intent = intent_of(plan)
    sources = [role.name for role in intent.roles if role.name != DATABASE]
    required: dict[Hashable, str] = {
        (source, key): name if _has_test_pods(plan, source) else f"{name} (needs probes.workload_access)"
        for source in sources
        for key, name in _describe_required(_client_ports(plan, policies, source), source, DATABASE).items()
    }
    return check_allowed(
        plan,
        policies,
        enforcement,
        _intended_flows_between(plan, enforcement, sources=sources, targets=[DATABASE]),
        expected="declared clients reach the database on their declared ports",
        key=lambda flow: (role_of(flow.source), (flow.source.region, flow.target.region, flow.trial.port)),
        required=required,
        what="connections from declared clients to database pods",
        denied=denied,
    )


def _intended_flows_between(
    plan: Plan, enforcement: Enforcement, *, sources: Container[str], targets: Container[str]
) -> list[ObservedFlow]:
    """Return the probed, direct flows that policy should allow from the roles `sources` to the roles `targets`."""
    return [
        flow
        for flow in flows_by_intent(enforcement, intent_of(plan))[True]
        if flow.direct and role_of(flow.source) in sources and role_of(flow.target) in targets
    ]


def _declared_ports(plan: Plan, source: str, target: str) -> set[tuple[str, str, int]]:
    """Return the (source region, target region, port) triples that the intent allows between two roles."""
    names = [region.name for region in plan.regions]
    return {(a, b, port) for a in names for b in names for port in declared_open_ports(plan, (source, a), (target, b))}


def _client_ports(plan: Plan, policies: Policies, role: str) -> set[tuple[str, str, int]]:
    """Return the declared (source region, target region, port) from a role to the database that can be probed."""
    declared = _declared_ports(plan, role, DATABASE)
    return {pair for pair in declared if _has_test_pods(plan, role) or pair[0] in _regions_with(plan, policies, role)}


def _has_test_pods(plan: Plan, role: str) -> bool:
    """Return whether test pods can take this role: it is the client role, or it is not restricted by namespace."""
    return role == CLIENT or not intent_of(plan).role(role).namespaces


def _regions_with(plan: Plan, policies: Policies, role: str) -> set[str]:
    """Return the regions that have a pod with the role. Database pods do not count, even if the role selects them."""
    selector, database = map(intent_of(plan).role, (role, DATABASE))
    pods = (pod for pod in policies.endpoints if pod.address and not pod.has_role(database))
    return {pod.region for pod in pods if pod.has_role(selector)}


def _dependency_ports(plan: Plan, policies: Policies, role: str) -> set[tuple[str, str, int]]:
    """Return the declared (source region, target region, port) from the database to a role, where it has pods."""
    regions = _regions_with(plan, policies, role)
    return {(a, b, port) for a, b, port in _declared_ports(plan, DATABASE, role) if b in regions}


def _describe_required(declared: Iterable[tuple[str, str, int]], source: str, target: str) -> dict[Hashable, str]:
    return {
        (a, b, port): PathRef(
            f"{format_protocol_port('TCP', port)}, {source} pods of " + RegionRef(a),
            f"{target} pods of " + RegionRef(b),
        )
        for a, b, port in sorted(declared)
    }
