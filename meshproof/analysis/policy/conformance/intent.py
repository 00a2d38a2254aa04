"""Decide whether the environment file's policy intent allows a probed flow."""

from meshproof.analysis.formation.members import database_of, planned_members
from meshproof.analysis.policy.conformance.observed import ObservedFlow, role_of
from meshproof.analysis.policy.model import Endpoint, EndpointKind
from meshproof.model.facts import PeerKind, Policies, PolicyEndpoint, ProbeMode
from meshproof.model.plan import DATABASE, ExternalFlow, Plan, PolicyPlan

DNS_PORT = 53
DNS_PROTOCOLS = ("UDP", "TCP")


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
    if trial.mode is ProbeMode.NODE_PORT and declared:
        return None  # SNAT gives it a node's address, and the intent covers only pods
    if not declared and trial.protocol == "TCP" and any(_may_cover(each, flow) for each in intent.external):
        return None  # permitted, but whether a CIDR covers pods and nodes depends on the CNI
    return declared


def _may_cover(external: ExternalFlow, flow: ObservedFlow) -> bool:
    """Return whether a flow may be a declared external one. A DNS name can resolve to any host outside."""
    peer = flow.source if external.ingress else flow.target
    by_name = bool(external.dns_names) and peer.kind is PeerKind.OUTSIDE
    by_address = any(peer.ip in cidr for cidr in external.cidrs)
    return role_of(peer) != DATABASE and flow.trial.port in external.ports and (by_name or by_address)


def is_dns_query(flow: ObservedFlow) -> bool:
    """Return whether the flow is a query to any cluster's DNS."""
    trial = flow.trial
    return flow.target.kind is PeerKind.DNS and trial.port == DNS_PORT and trial.protocol in DNS_PROTOCOLS


def is_local_dns_query(flow: ObservedFlow) -> bool:
    """Return whether the flow is a query to the DNS of the source's cluster."""
    return is_dns_query(flow) and flow.target.region == flow.source.region


def intent_of(plan: Plan) -> PolicyPlan:
    """Return the plan's policy intent, or an empty one."""
    return plan.policy or PolicyPlan()


def planned_pod(plan: Plan, region: str) -> Endpoint:
    """Return a database pod with the planned labels. NET-POL-002 verifies the actual labels."""
    member = next(member for member in planned_members(plan) if member.region == region)
    database = database_of(plan)
    return Endpoint(
        member.pod,
        EndpointKind.POD,
        plan.region(region).pod_cidrs[0][1],
        region,
        database.namespace(region),
        f"node of {region}",
        database.service_account,
        intent_of(plan).labels(DATABASE, region),
    )


def database_pods(plan: Plan, policies: Policies) -> list[PolicyEndpoint]:
    """Return the database's pods, regardless of their labels."""
    database = database_of(plan)
    planned = {(member.region, database.namespace(member.region), member.pod) for member in planned_members(plan)}
    return [
        pod for pod in policies.endpoints if pod.database_controller or (pod.region, pod.namespace, pod.name) in planned
    ]
