"""Name the API object that decides a flow, from the path of a rule or a tier ("gnp/name/ingress/0")."""

from meshproof.analysis.policy.denial import Denial
from meshproof.analysis.policy.model import DirectionDecision, Policy, PolicySnapshot
from meshproof.analysis.policy.read import CALICO_GROUPS, POLICY_KINDS
from meshproof.model.formatting import format_list
from meshproof.model.verdict import Setting


def policy_of(snapshot: PolicySnapshot, cluster: str, rule: str) -> Policy | None:
    """Return the cluster's policy that contains the named rule; None for a default, such as "default-deny"."""
    policies = (policy for policy in snapshot.policies if policy.cluster == cluster)
    return next((policy for policy in policies if rule.startswith(f"{policy.path}/")), None)


def denying_rule(policy: Policy, rule: str, overridden: str) -> Setting:
    """Return a `Setting` that blames `rule` for denying a declared flow that the rule `overridden` would allow."""
    return _rule_setting(
        policy,
        rule,
        effect=f"denies the flow, which {overridden} would allow",
        is_root=True,
    )


def denying_tier(cluster: str, denial: DirectionDecision, overridden: str) -> Setting:
    """Return a `Setting` that blames a Calico tier's default action for denying a declared flow.

    `overridden` names the later rule that the flow therefore never reaches.
    """
    name = denial.deciding_tier
    policies = format_list(denial.isolated_by)
    return Setting(
        cluster,
        "Tier",
        name,
        path="spec.defaultAction",
        effect=f"is Deny, and no rule of {policies} allows or passes the flow, so it never reaches {overridden}",
        resources=tuple(sorted(f"tier.{group}" for group in CALICO_GROUPS)),
    )


def denying_policy(snapshot: PolicySnapshot, denial: Denial, traffic: str) -> Setting | None:
    """Return the policy field to blame for a denial: the denying rule, else a policy that isolates the pod, else None.

    `traffic` describes what is denied, such as "UDP 53 to DNS".
    """
    cluster, decision, section = denial.pod.cluster, denial.decision, denial.direction.value
    consequence = "open connections may last, but new ones fail"
    if policy := policy_of(snapshot, cluster, decision.decider):
        effect = f"denies {traffic}; {consequence}"
        return _rule_setting(policy, decision.decider, effect=effect, is_root=True)
    isolating = filter(None, (policy_of(snapshot, cluster, f"{path}/") for path in decision.isolated_by))
    # A default deny has no rules, and is not the one to change.
    policy = max(isolating, key=lambda policy: len(policy.specs[0].get(section) or ()), default=None)
    if policy is None:
        return None
    path = f"spec.{section}" if len(policy.specs) == 1 else f"specs[*].{section}"
    return policy_setting(policy, path, effect=f"does not allow {traffic}; {consequence}", is_root=True)


def allowing_rule(snapshot: PolicySnapshot, cluster: str, rule: str) -> Setting | None:
    """Return a `Setting` that blames a policy rule for allowing an undeclared flow; None if `rule` is a default."""
    if not (policy := policy_of(snapshot, cluster, rule)):
        return None
    return _rule_setting(
        policy,
        rule,
        effect="allows more than `policy.allow` declares",
        is_root=False,
    )


def passing_rule(snapshot: PolicySnapshot, cluster: str, rule: str) -> Setting | None:
    """Return a `Setting` that blames a Calico Pass rule for letting a flow through; None outside the default tier.

    Pass rules are normal in earlier tiers, and so are not blamed there.
    """
    policy = policy_of(snapshot, cluster, rule)
    if policy is None or policy.specs[0].get("tier", "default") != "default":
        return None
    return _rule_setting(
        policy,
        rule,
        effect="is a Pass in the default tier, so the flow skips the tier's other policies and is allowed",
        is_root=False,
    )


def _rule_setting(policy: Policy, rule: str, *, effect: str, is_root: bool) -> Setting:
    *specs, section, index = rule.removeprefix(f"{policy.path}/").split("/")
    # The number of a Cilium policy's entry in `specs` also counts its `spec`, if it has one.
    spec = "specs[*]" if specs else "spec"
    return policy_setting(policy, f"{spec}.{section}[{index}]", effect=effect, is_root=is_root)


def policy_setting(policy: Policy, path: str, *, effect: str, is_root: bool) -> Setting:
    """Return the field `path` of a policy of any kind as a finding's cause."""
    types = [api_type for api_type, kind in POLICY_KINDS.items() if kind is policy.kind]
    return Setting(
        policy.cluster,
        kind=types[0][1],
        name=policy.name,
        path=path,
        effect=effect,
        resources=tuple(sorted(f"{kind.lower()}.{group}" for group, kind in types)),
        namespace=policy.namespace,
        is_root=is_root,
    )
