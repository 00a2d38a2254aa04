"""Fit the baseline of the `policy` section to the network and to its policies.

Policies can only remove from the baseline, and never what the database needs. So neither a rule that allows too much
nor one that splits the database becomes the design.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from itertools import product
from typing import Any

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.policy.conformance.observed import intent_of
from meshproof.analysis.policy.conformance.required import Peers, RequiredConnections
from meshproof.cli.draft.document import Entries, Entry, assumed, observed
from meshproof.kube.redaction import redact
from meshproof.model.cni import Cni
from meshproof.model.facts import Policies
from meshproof.model.fleet import Fleet
from meshproof.model.formatting import format_list, grouped
from meshproof.model.plan import CLIENT, DATABASE, AllowedFlow


@dataclass
class PolicyDraft:
    """The `policy` section of a drafted environment file: roles, and the flows allowed between them.

    Attributes:
        options: the section's keys other than `roles` and `allow`.
        has_policies: a policy in some cluster selects a database pod.
        is_baseline: False if the section is the user's own design, from which nothing is left out.
        notes: a sentence for each change that was made to fit the flows to the clusters' network policies.
    """

    roles: Entries
    allow: list[Entry]
    options: Entries
    has_policies: bool
    is_baseline: bool
    notes: list[str] = field(default_factory=list)


def fit_flows(draft: PolicyDraft, fleet: Fleet, policies: Policies) -> PolicyDraft:
    """Return the drafted `policy` section, adjusted to what the clusters' network policies allow.

    `fleet` must have been built from an environment file whose `policy` section is `draft`.
    """
    if unread := [gap for gap in policies.gaps if gap.parts != ("remotes",)]:
        reason = redact(f"cannot read the {unread[0].subject}: {unread[0].error}")
        return replace(draft, notes=[f"policy.allow may have flows that your policies deny: {reason}"])
    required = RequiredConnections(fleet.plan, policies)
    fitted = replace(draft, roles=dict(draft.roles), allow=[], notes=[])
    for flow, entry in zip(intent_of(fleet.plan).all_flows, draft.allow, strict=True):
        if draft.is_baseline and flow.target == DATABASE:
            _narrow(fitted, required, flow, entry)
        else:
            fitted.allow.append(entry)
    if draft.is_baseline:
        _place_clients(fitted, required, fleet.probe_namespace)
    if fleet.plan.cni is Cni.NATIVE:
        _add_remote_cidrs(fitted, required)
    return fitted


def _narrow(fitted: PolicyDraft, required: RequiredConnections, flow: AllowedFlow, entry: Entry) -> None:
    """Add a flow to the draft, limited to the ports and regions in which policy lets it reach the database."""
    regions = _regions(required)
    kept: list[tuple[tuple[tuple[str, ...], bool], int]] = []
    for port in flow.ports:
        closed = [name for name in regions if _is_closed(required, flow.source, [name], name, port)]
        remaining = [name for name in regions if name not in closed]
        local = [name for name in remaining if _is_closed(required, flow.source, _others(required, name), name, port)]
        from_anywhere = tuple(name for name in remaining if name not in local)
        fitted.notes += _partly_closed(required, flow.source, from_anywhere, port)
        kept.append(((from_anywhere, False), port))
        kept.append(((tuple(local), True), port))
        for targets, sources in ((closed, f"{flow.source} pods"), (local, f"{flow.source} pods of other regions")):
            if targets:
                where = "" if targets == regions else f" in {format_list(targets)}"
                traffic = f"TCP {port} from {sources} to the database{where}"
                fitted.notes.append(f"Left out of policy.allow, because network policy denies it: {traffic}.")
    for (names, same_region), ports in grouped(kept).items():
        value = entry.value | {"ports": ports}
        if len(names) < len(regions):
            value["regions"] = list(names)
        if same_region:
            value["same_region"] = True
        if names:
            fitted.allow.append(entry if value == entry.value else assumed(value, "baseline, less what policy denies"))


def _partly_closed(required: RequiredConnections, role: str, targets: tuple[str, ...], port: int) -> Iterator[str]:
    """Yield a note if network policy denies a role's pods a database port in `targets` from some source regions.

    The note says that `policy.allow` cannot express such a denial.
    """
    pairs = product(_regions(required), targets)
    if denied := [f"{a} to {b}" for a, b in pairs if _is_closed(required, role, [a], b, port)]:
        yield (
            f"Network policy denies TCP {port} from {role} pods to the database only from {format_list(denied)}. "
            "policy.allow cannot state that, so a run fails until you treat the regions alike or add a waiver."
        )


def _is_closed(required: RequiredConnections, role: str, sources: list[str], target: str, port: int) -> bool:
    """Return whether network policy denies a role's pods in the regions `sources` a database port in `target`.

    RPC between database members always counts as open, so that a run tests it.
    """
    if role == CLIENT:
        if any(required.lists_each_pod(source, target) for source in sources):
            return False
        return required.is_closed([*map(required.new_clients, sources)], required.database(target), port)
    if port == database_of(required.plan).rpc_port:
        return False
    members = [pod for region in sources for pod in required.database(region)]
    return required.is_closed(members, required.database(target), port)


def _place_clients(fitted: PolicyDraft, required: RequiredConnections, probe_namespace: str) -> None:
    """Limit the drafted role `client` to certain namespaces, if network policy admits its label only from those."""
    namespaces: set[str] = set()
    is_narrower = False
    for region in _regions(required):
        admitted = _admitted_namespaces(required, region)
        namespaces.update(admitted)
        is_narrower |= bool(admitted) and probe_namespace not in admitted
    role = {"label": intent_of(required.plan).role(CLIENT).label, "namespace": sorted(namespaces)}
    if is_narrower:
        fitted.roles[CLIENT] = observed(role, "the namespaces from which policy admits this label")
        fitted.notes.append(
            f"Network policy admits {role['label']} only from the namespaces {format_list(sorted(namespaces))}, "
            "so a run starts its client pods there."
        )
    elif not any(entry.value["from"] == CLIENT for entry in fitted.allow):
        fitted.notes.append(
            f"The label {role['label']} alone admits no pod, so a run cannot log in. Give policy.roles.{CLIENT} the "
            "label, namespace and service_account that your policy admits, and add its flow to policy.allow."
        )


def _admitted_namespaces(required: RequiredConnections, region: str) -> list[str]:
    clients, port = required.new_clients(region), database_of(required.plan).sql_port
    return [
        pod.namespace
        for pod in clients.endpoints
        if not required.is_closed([replace(clients, endpoints=(pod,))], required.database(region), port)
    ]


def _add_remote_cidrs(fitted: PolicyDraft, required: RequiredConnections) -> None:
    """Add roles and flows to the draft for the remote pod CIDRs that network policy lets talk to the database.

    CIDRs are needed because, without a mesh, no label crosses clusters.
    """
    count = len(fitted.allow)
    for region in _regions(required):
        role = f"pods-outside-{region}"
        if role in (known.name for known in intent_of(required.plan).all_roles):
            continue
        for flow in _remote_flows(required, region, role):
            cidrs = [str(cidr) for other in required.plan.others(region) for cidr in other.pod_cidrs]
            fitted.roles[role] = assumed({"cidr": cidrs}, "the pod_cidr of the other regions")
            fitted.allow.append(assumed(flow, "policy knows remote pods only by address"))
    if len(fitted.allow) > count:
        fitted.notes.append(
            "With native routing, policy cannot select remote pods by label. So policy.allow opens the database's "
            "ports to every pod of the other regions, as your policies do."
        )


def _remote_flows(required: RequiredConnections, region: str, role: str) -> Iterator[dict[str, Any]]:
    intent, database = intent_of(required.plan), required.database(region)
    ingress: set[int] = set()
    egress: set[int] = set()
    for other, peer in product(_others(required, region), intent.roles):
        local, remote, pods = (DATABASE, region), (peer.name, other), [required.new_pod(other)]
        ingress |= _open_ports(required, pods, database, intent.ports(remote, local))
        egress |= _open_ports(required, database, pods, intent.ports(local, remote))
    if ingress:
        yield {"from": role, "to": DATABASE, "ports": sorted(ingress), "regions": [region]}
    if egress and not intent.ingress_only:
        yield {"from": DATABASE, "to": role, "ports": sorted(egress), "regions": [region]}


def _open_ports(
    required: RequiredConnections, sources: list[Peers], targets: list[Peers], ports: frozenset[int]
) -> set[int]:
    if not (sources and targets):
        return set()
    return {port for port in ports if not required.is_closed(sources, targets, port)}


def _regions(required: RequiredConnections) -> list[str]:
    return [region.name for region in required.plan.regions]


def _others(required: RequiredConnections, region: str) -> list[str]:
    return [other.name for other in required.plan.others(region)]
