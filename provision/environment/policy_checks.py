"""Cross-field validation of the environment file's `policy` section."""

from __future__ import annotations

from collections.abc import Iterator

from meshproof.model.plan import CLIENT, DATABASE, PolicyPlan, PolicyRole
from meshproof.model.suggestions import closest_match
from meshproof.provision.environment.errors import Location, Problem, one_of
from meshproof.provision.environment.model import Environment


def check_policy(environment: Environment) -> Iterator[Problem]:
    """Validate the roles, the allowed flows and the namespace of the test pods."""
    if environment.policy is not None:
        yield from _check_roles(environment.policy)
        yield from _check_flows(environment.policy)
        yield from _check_namespace(environment, environment.policy)
        yield from _check_probe_labels(environment, environment.policy)


def _check_probe_labels(environment: Environment, policy: PolicyPlan) -> Iterator[Problem]:
    for key, value in environment.probes.labels.items():
        if key == policy.region_label or any(role.label == f"{key}={value}" for role in policy.roles):
            what = "would give every test pod a role or region of the policy section"
            yield Problem(("probes", "labels", key), what, "a label that network policy does not select", value)


def _check_roles(policy: PolicyPlan) -> Iterator[Problem]:
    at: Location = ("policy", "roles")
    roles = [role.name for role in policy.all_roles]
    if DATABASE not in roles:
        suggestion = closest_match(DATABASE, roles)
        yield Problem(
            at,
            f"lacks {DATABASE}, the role that the policy protects",
            f"{DATABASE} in place of {suggestion}"
            if suggestion
            else f"{DATABASE}: app=cockroachdb, or the label of your pods",
            ", ".join(roles) or None,
        )
    earlier: list[PolicyRole] = []
    for role in policy.all_roles:
        yield from _check_role((*at, role.name), role)
        if role.key and role.key == policy.region_label:
            what = "uses the same label key as region_label"
            yield Problem((*at, role.name), what, "another label of these pods", role.label)
        if role.key or role.namespaces:
            for other in (each for each in earlier if _includes(each, role) or _includes(role, each)):
                what = f"cannot be distinguished from {other.name}"
                yield Problem((*at, role.name), what, "a unique label, namespace or service_account", role.label)
            earlier.append(role)


def _check_role(at: Location, role: PolicyRole) -> Iterator[Problem]:
    if role.external and (role.label or role.namespaces or role.service_account):
        yield Problem(at, "describes both pods and external hosts", "a separate role for cidr and dns_name")
    elif role.external and role.name == CLIENT:
        yield Problem(at, "is the role of client pods", "another name for external clients, like applications")
    elif role.name == DATABASE and not role.label:
        yield Problem(at, "has no label", "label: app=cockroachdb, or the label of your pods")
    elif role.service_account and not role.namespaces:
        yield Problem(at, "has a service_account without a namespace", "the ServiceAccount's namespace too")
    elif not (role.external or role.label or role.namespaces):
        yield Problem(at, "is empty", "a label, namespace, cidr or dns_name")


def _includes(outer: PolicyRole, inner: PolicyRole) -> bool:
    """Return whether a test pod for `inner` could have the role `outer` too, so that its flows would be ambiguous."""
    return any(
        outer.matches(inner.labels, namespace, inner.service_account or "") for namespace in inner.namespaces or [""]
    )


def _check_flows(policy: PolicyPlan) -> Iterator[Problem]:
    roles = {role.name: role for role in policy.all_roles}
    known = {DATABASE, *roles}  # a missing database role is reported separately
    for index, flow in enumerate(policy.all_flows):
        at: Location = ("policy", "allow", index)
        ends = (("from", flow.source), ("to", flow.target))
        unknown = [(key, role) for key, role in ends if role not in known and not (key == "to" and flow.cidr)]
        external = flow.cidr or any(roles[role].external for _, role in ends if role in roles)
        if external and (flow.regions or flow.same_region):
            yield Problem(at, "limits external hosts to regions", "neither regions nor same_region", flow.target)
        if flow.source in roles and roles[flow.source].dns_names:
            what = "has a dns_name, which no policy can match as a source"
            yield Problem((*at, "from"), what, "a role with only a cidr", flow.source)
        for key, role in unknown:
            yield Problem((*at, key), "is not one of the roles", one_of(role, roles), role)
        if not unknown and DATABASE not in (flow.source, flow.target):
            yield Problem(
                at,
                "does not involve the database role",
                f"{DATABASE} as from or as to, or no such entry",
                f"{flow.source} -> {flow.target}",
            )
        for position, port in enumerate(flow.ports):
            if port in flow.ports[:position]:
                yield Problem((*at, "ports", position), "is listed twice", "each port once", str(port))
        if flow in policy.all_flows[:index]:
            yield Problem(at, "is listed twice", "each flow once", f"{flow.source} -> {flow.target}")
    if DATABASE in roles and not any(flow.source == flow.target == DATABASE for flow in policy.all_flows):
        yield Problem(
            ("policy", "allow"),
            "does not allow traffic between database pods",
            f"an entry like {{from: {DATABASE}, to: {DATABASE}, ports: [26257, 8080]}}",
        )


def _check_namespace(environment: Environment, policy: PolicyPlan) -> Iterator[Problem]:
    namespace = policy.namespace or environment.probes.namespace
    for role in policy.roles:
        for own in dict.fromkeys((namespace, environment.probes.namespace)):
            if own in role.namespaces and role.matches({}, own, ""):
                what = "includes the test pods that must have no role"
                yield Problem(("policy", "roles", role.name), what, "a label too, or another namespace", own)
    if environment.database is None:
        return
    for region in environment.regions:
        if namespace == environment.database.namespace(region.name):
            yield Problem(
                ("policy" if policy.namespace else "probes", "namespace"),
                f"is the database's namespace in {region.name}: its Services would route clients to the test pods",
                "a separate namespace",
                namespace,
            )
