"""Network policy faults on Cilium (NET-POL): policy objects and enforcement modes."""

from collections.abc import Iterator

from meshproof.lab.cilium.keys import NAMESPACE_ANNOTATION
from meshproof.lab.cilium.policy.seed import CLUSTER_KEY, NAMESPACE_KEY
from meshproof.lab.topology import LabTopology
from tests.trials.faults.expectations import DENIALS, ids
from tests.trials.faults.model import Delete, Fault, Patch
from tests.trials.faults.policy.enforcement import (
    UNDECLARED_CIDR,
    UNDECLARED_PORT,
    other_pods_isolated,
    policy_fault,
    undeclared_allow_rules,
)
from tests.trials.faults.steps.cilium import (
    FROM_CLIENTS,
    FROM_DATABASE,
    POLICY,
    TO_DATABASE,
    TO_DNS,
    add_scraper_rule,
    deny_port,
    edit_policy,
    excluding,
    including,
    misspell_field,
    peer_is_unknown,
    policy_lacks,
    reconfigure_agents,
    remove_cluster_label,
    rule_comment,
    rule_has,
    ruleset_has,
    ruleset_is_empty,
    ruleset_lacks,
    with_any_protocol,
    with_port,
    without_pod_labels,
    without_port,
    without_rule,
)
from tests.trials.faults.steps.objects import EditObject, all_of

_STRAY_PORT = "26258"

_DATABASE_ISOLATED = ids("DB-FORM", 1, 2, 4, 10, 11, 14, 18, 22) | {"DB-SURV-012"}
"""Affected when database pods cannot reach their peers, the DCS or DNS."""


_DATABASE_PODS = {"matchLabels": {"app": "cockroachdb"}}
_UNLABELLED_PODS = {
    "matchLabels": {NAMESPACE_KEY: "meshproof"},
    "matchExpressions": [{"key": "app", "operator": "DoesNotExist"}],
}


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the faults in Cilium's policy objects and settings."""
    first, second, third = lab.regions
    yield policy_fault(
        "policy-extra-port",
        f"the policy of {second.name} allows the unplanned port {_STRAY_PORT} between database pods",
        "NET-POL-007",
        edit_policy(second, ingress=with_port(FROM_DATABASE, _STRAY_PORT), egress=with_port(TO_DATABASE, _STRAY_PORT)),
        confirm=rule_has(second, "egress", TO_DATABASE, _STRAY_PORT),
    )
    yield policy_fault(
        "policy-allows-unlabelled-pods",
        f"the policy of {first.name} selects clients only by cluster and namespace",
        "NET-POL-011",
        edit_policy(first, ingress=without_pod_labels(FROM_CLIENTS)),
        # The pods of the label change test are allowed before they get the label.
        follows={"NET-POL-015"},
    )
    yield policy_fault(
        "policy-names-no-protocol",
        f"the policy of {third.name} opens the database's ports for any protocol",
        "NET-POL-007",
        edit_policy(third, ingress=with_any_protocol(FROM_DATABASE), egress=with_any_protocol(TO_DATABASE)),
        confirm=rule_has(third, "egress", TO_DATABASE, "udp"),
    )
    yield policy_fault(
        "policy-without-egress",
        f"the policy of {second.name} has no egress rules",
        "NET-POL-013",
        Patch(second.name, POLICY, {"spec": {"egress": None}}),
        confirm=all_of(ruleset_has(second, "chain ingress-"), policy_lacks(second, "egress")),
        follows={"NET-POL-007", "NET-POL-014"},
    )
    yield policy_fault(
        "policy-selector-contradicts-itself",
        f"a peer selector in {first.name} both requires and excludes the same regions",
        "NET-POL-003",
        edit_policy(
            first,
            ingress=excluding(FROM_DATABASE, "geography", *(region.name for region in lab.regions)),
        ),
        confirm=ruleset_lacks(first, rule_comment("ingress", FROM_DATABASE)),
        follows=_DATABASE_ISOLATED | DENIALS | {"NET-POL-005"},
    )
    yield policy_fault(
        "policy-missing-in-a-cluster",
        f"the policy is not applied in {third.name}",
        "NET-POL-014",
        Delete(third.name, POLICY),
        confirm=policy_lacks(third),
        follows=DENIALS,
    )
    yield policy_fault(
        "policy-selector-matches-nothing",
        f"{second.name} selects the metrics scraper by a label that no pod has",
        "NET-POL-004",
        edit_policy(second, ingress=add_scraper_rule),
        follows={"NET-POL-011"},
    )
    default = {"matchLabels": {NAMESPACE_KEY: "default", CLUSTER_KEY: str(first.plan.cluster_name)}}
    port = str(UNDECLARED_PORT)
    yield from undeclared_allow_rules(
        first,
        namespace=edit_policy(first, ingress=lambda rules: rules.append({"fromEndpoints": [default]})),
        address=edit_policy(first, egress=lambda rules: rules.append({"toCIDR": [UNDECLARED_CIDR]})),
        port=edit_policy(first, ingress=with_port(FROM_DATABASE, port), egress=with_port(TO_DATABASE, port)),
    )
    quarantine = deny_port(second, _UNLABELLED_PODS, first, 8080, ingress=[{"fromEntities": ["all"]}])
    yield other_pods_isolated(second, first, quarantine)
    yield policy_fault(
        "policy-only-audited",
        f"agents in {second.name} run in policy audit mode",
        "NET-POL-011",
        reconfigure_agents(second, "policy-audit-mode", "true"),
        confirm=ruleset_is_empty(second),
        follows=DENIALS,
    )
    yield policy_fault(
        "policy-never-enforced",
        f"policy enforcement is disabled in {first.name}",
        "NET-POL-013",
        reconfigure_agents(first, "enable-policy", "never"),
        confirm=ruleset_is_empty(first),
        follows=DENIALS,
    )
    yield policy_fault(
        "policy-peers-of-any-cluster",
        f"peer selectors in the policy of {second.name} omit the cluster",
        "NET-POL-013",  # egress rules for local peers then match peers in every cluster
        edit_policy(second, ingress=remove_cluster_label, egress=remove_cluster_label),
    )
    for scope, key in (("cluster", CLUSTER_KEY), ("namespace", NAMESPACE_KEY)):
        yield policy_fault(
            f"policy-peer-{scope}-unknown",
            f"a peer selector in {first.name} lists a {scope} that does not exist",
            "NET-POL-019",
            edit_policy(first, ingress=including(FROM_DATABASE, key, "retired")),
        )
    yield policy_fault(
        "policy-omits-local-region",
        f"the policy of {first.name} allows remote database pods but not local ones",
        "NET-POL-005",
        edit_policy(first, ingress=excluding(FROM_DATABASE, "geography", first.name)),
        follows=_DATABASE_ISOLATED | DENIALS,
    )
    yield policy_fault(
        "policy-blocks-dns",
        f"the policy of {second.name} has no rule for DNS",
        "NET-POL-009",
        edit_policy(second, egress=without_rule(TO_DNS)),
        confirm=all_of(ruleset_has(second, "chain ingress-"), policy_lacks(second, "egress", "dport 53")),
        follows=_DATABASE_ISOLATED | {"NET-DNS-007"},
    )
    yield policy_fault(
        "policy-blocks-clients",
        f"the policy of {third.name} has no ingress rule for clients",
        "NET-POL-012",
        edit_policy(third, ingress=without_rule(FROM_CLIENTS)),
        confirm=ruleset_lacks(third, rule_comment("ingress", FROM_CLIENTS)),
        follows=_DATABASE_ISOLATED | DENIALS,
    )
    yield policy_fault(
        "policy-blocks-sql-one-way",
        f"database pods in {first.name} may not connect to port 26257",
        "NET-POL-005",
        edit_policy(first, egress=without_port(TO_DATABASE, 26257)),
        confirm=rule_has(first, "egress", TO_DATABASE, "26257", present=False),
        follows=_DATABASE_ISOLATED | DENIALS,
    )
    yield policy_fault(
        "policy-denied-by-another",
        f"a deny policy in {first.name} overrides the rule that allows SQL from {second.name}",
        "NET-POL-005",
        deny_port(first, _DATABASE_PODS, second, 26257),
        confirm=ruleset_has(first, '"ccnp/quarantine/ingressDeny/0"'),
        follows=_DATABASE_ISOLATED | DENIALS | {"NET-POL-012"},
    )
    yield policy_fault(
        "policy-remote-pods-unknown",
        f"{second.name} does not export the endpoints of its database namespace",
        "NET-POL-016",
        Patch(
            second.name,
            f"/api/v1/namespaces/{second.name}",
            {"metadata": {"annotations": {NAMESPACE_ANNOTATION: "false"}}},
        ),
        confirm=peer_is_unknown(first, second),
        follows=_DATABASE_ISOLATED | {"NET-POL-005"},
    )
    yield policy_fault(
        "policy-with-a-misspelt-field",
        f"the API server pruned a misspelt peer selector from the policy of {third.name}",
        "NET-POL-022",
        EditObject(third.name, POLICY, misspell_field),
        confirm=rule_has(third, "ingress", FROM_CLIENTS, "saddr", present=False),
        follows={"NET-POL-011", "NET-POL-015"},
    )
