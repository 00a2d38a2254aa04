"""Cross-field validation of the environment file's `policy` and `flows` sections."""

from collections.abc import Iterator

from meshproof.model.flows import DeclaredFlow, FlowEnd
from meshproof.model.plan import CLIENT, DATABASE, Plan, PolicyPlan, PolicyRole
from meshproof.model.section import keys
from meshproof.model.suggestions import closest_match
from meshproof.provision.environment.errors import Location, Problem, one_of
from meshproof.provision.environment.model import Environment


def check_policy(environment: Environment) -> Iterator[Problem]:
    """Yield the errors in the environment file's `policy` and `flows` sections."""
    if environment.policy is not None:
        yield from _check_roles(
            environment.policy, for_database=bool(environment.database or environment.policy.all_flows)
        )
        yield from _check_flows(environment.policy)
        yield from _check_namespace(environment, environment.policy)
        yield from _check_probe_labels(environment, environment.policy)
    for index, flow in enumerate(environment.flows):
        if any(other.name == flow.name for other in environment.flows[:index]):
            yield Problem(("flows", index, "name"), "is used twice", "a name for each flow", flow.name)
        yield from check_declared_flow(environment, flow, ("flows", index))


def check_declared_flow(plan: Plan, flow: DeclaredFlow, at: Location = ()) -> Iterator[Problem]:
    """Yield the errors in one entry of `flows`: an unknown source or target, or a key that does not apply to it."""
    source, target = FlowEnd.parse(flow.source), FlowEnd.parse(flow.target)
    roles, regions = (
        [role.name for role in (plan.policy or PolicyPlan()).roles],
        [region.name for region in plan.regions],
    )
    for key, text, end, names, valid in (
        ("from", flow.source, source, roles if source.region else roles + regions, source.namespace),
        ("to", flow.target, target, roles, target.service or target.host or target.address),
    ):
        if not valid and end.role not in names:
            forms = keys(DeclaredFlow)[key].metadata["description"]
            known = one_of(end.role, names) if names else "a role of pods in policy.roles"
            yield Problem((*at, key), "is unknown", f"{forms}: {known}" if end.role else forms, text)
        if end.region and end.region not in regions:
            yield Problem((*at, key), "names no region of this file", one_of(end.region, regions), text)
    if source.role in roles and source.role in regions:
        yield Problem((*at, "from"), "is both a role and a region", "another name for the role", flow.source)
    if flow.same_region and (target.region or not target.role):
        yield Problem((*at, "same_region"), "does not apply to this target", "a role without @REGION", flow.target)
    if flow.latency and flow.closed:
        yield Problem((*at, "latency"), "does not apply to a closed flow", "no latency, or expect: open")


def _check_probe_labels(environment: Environment, policy: PolicyPlan) -> Iterator[Problem]:
    for key, value in environment.probes.labels.items():
        if key == policy.region_label or any(role.label == f"{key}={value}" for role in policy.roles):
            what = "would give every test pod a role or region of the policy section"
            yield Problem(("probes", "labels", key), what, "a label that network policy does not select", value)


def _check_roles(policy: PolicyPlan, *, for_database: bool) -> Iterator[Problem]:
    at: Location = ("policy", "roles")
    roles = [role.name for role in policy.all_roles]
    if for_database and DATABASE not in roles:
        suggestion = closest_match(DATABASE, roles)
        yield Problem(
            at,
            f"lacks {DATABASE}, the role that the policy protects",
            f"{DATABASE} in place of {suggestion}"
            if suggestion
            else f"{DATABASE}: app=cockroachdb, or the label of your pods; "
            "connections without a database belong in the section flows",
            ", ".join(roles) or None,
        )
    earlier: list[PolicyRole] = []
    for role in policy.all_roles:
        yield from _check_role((*at, role.name), role)
        if role.key and role.key == policy.region_label:
            what = "uses the same label key as region_label"
            yield Problem((*at, role.name), what, "another label of these pods", role.label)
        if role.key or role.namespaces:
            for other in (other for other in earlier if _includes(other, role) or _includes(role, other)):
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
        if external and flow.same_region:
            yield Problem(at, "limits external hosts to a region", "no same_region", flow.target)
        if flow.source in roles and roles[flow.source].dns_names:
            what = "has a dns_name, which no policy can match as a source"
            yield Problem((*at, "from"), what, "a role with only a cidr", flow.source)
        for key, role in unknown:
            yield Problem((*at, key), "is not one of the roles", one_of(role, roles), role)
        if not unknown and DATABASE not in (flow.source, flow.target):
            yield Problem(
                at,
                "does not involve the database role",
                f"{DATABASE} as from or as to; other connections belong in the section flows",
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
