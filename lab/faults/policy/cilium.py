"""Network policy faults on Cilium (NET-POL): policy objects and enforcement modes."""

from __future__ import annotations

from typing import Any

from analysis.core.layer import Layer
from lab.cilium.isolation import CLUSTER_KEY, NAMESPACE_KEY
from lab.cilium.keys import NAMESPACE_ANNOTATION
from lab.faults.expectations import DENIALS
from lab.faults.model import Create, Delete, Fault, Patch, Step
from lab.faults.policy.enforcement import (
    UNDECLARED_CIDR,
    UNDECLARED_PORT,
    member_restart_blocked,
    other_pods_isolated,
    undeclared_allow_rules,
)
from lab.faults.steps.cilium.components import AGENT, WithRestart
from lab.faults.steps.cilium.policy import (
    FROM_CLIENTS,
    FROM_DATABASE,
    POLICIES,
    POLICY,
    TO_DATABASE,
    TO_DNS,
    add_scraper_rule,
    apply_misspelt_policy,
    deny_policy,
    edit_policy,
    excluding,
    ingress_is_edited,
    keep_only_dns,
    peer_is_unknown,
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
from lab.faults.steps.cilium.topology import CILIUM, CONFIG, EASTUS, EUROPE, LAB, WESTUS
from lab.faults.steps.objects import object_exists
from lab.topology import LabRegion

_STRAY_PORT = "26258"
_NAMESPACED = f"{CILIUM}/namespaces/{EASTUS.name}/ciliumnetworkpolicies"

_DATABASE_ISOLATED = frozenset(
    {
        "DB-FORM-001",
        "DB-FORM-002",
        "DB-FORM-004",
        "DB-FORM-010",
        "DB-FORM-011",
        "DB-FORM-012",
        "DB-FORM-014",
        "DB-FORM-018",
        "DB-FORM-019",
        "DB-FORM-022",
        "DB-SURV-012",
        "NET-POL-010",
        "NET-POL-021",
    }
)
"""Affected when database pods cannot reach their peers, the DCS or DNS."""


def _restart_with(region: LabRegion, **settings: str) -> Step:
    """Change cilium-config and restart the agents, which read it only at start-up."""
    return WithRestart(Patch(region.name, CONFIG, {"data": settings}), region.name, (AGENT,))


_DENY_SQL = deny_policy({"matchLabels": {"app": "cockroachdb"}}, WESTUS, 26257)
_DEFAULT_NAMESPACE = {"matchLabels": {NAMESPACE_KEY: "default", CLUSTER_KEY: str(EASTUS.plan.cluster_name)}}
_UNLABELLED_PODS = {
    "matchLabels": {NAMESPACE_KEY: "meshproof"},
    "matchExpressions": [{"key": "app", "operator": "DoesNotExist"}],
}
_QUARANTINE = deny_policy(_UNLABELLED_PODS, EASTUS, 8080, ingress=[{"fromEntities": ["all"]}])

_ALLOW_CLIENTS: dict[str, Any] = {
    "apiVersion": "cilium.io/v2",
    "kind": "CiliumNetworkPolicy",
    "metadata": {"name": "allow-clients"},
    "spec": {
        "endpointSelector": {"matchLabels": {"app": "cockroachdb"}},
        "ingress": [
            {
                "fromEndpoints": [
                    {
                        "matchLabels": {"app": "cockroachdb-client"},
                        "matchExpressions": [
                            {"key": CLUSTER_KEY, "operator": "In", "values": [str(WESTUS.plan.cluster_name)]}
                        ],
                    }
                ],
                "toPorts": [{"ports": [{"port": "26257", "protocol": "TCP"}]}],
            }
        ],
    },
}

FAULTS: tuple[Fault, ...] = (
    Fault(
        name="policy-extra-port",
        summary=f"the policy of {WESTUS.name} allows the unplanned port {_STRAY_PORT} between database pods",
        layer=Layer.POLICY,
        requirement="NET-POL-007",
        steps=(
            edit_policy(
                WESTUS, ingress=with_port(FROM_DATABASE, _STRAY_PORT), egress=with_port(TO_DATABASE, _STRAY_PORT)
            ),
        ),
        confirm=rule_has(WESTUS, "egress", TO_DATABASE, _STRAY_PORT),
    ),
    Fault(
        name="policy-allows-unlabelled-pods",
        summary=f"the policy of {EASTUS.name} selects clients only by cluster and namespace",
        layer=Layer.POLICY,
        requirement="NET-POL-011",
        steps=(edit_policy(EASTUS, ingress=without_pod_labels(FROM_CLIENTS)),),
        confirm=ingress_is_edited(EASTUS, without_pod_labels(FROM_CLIENTS)),
        # The pods of the label change test are allowed before they get the label.
        follows=frozenset({"NET-POL-015"}),
    ),
    Fault(
        name="policy-names-no-protocol",
        summary=f"the policy of {EUROPE.name} opens the database's ports for any protocol",
        layer=Layer.POLICY,
        requirement="NET-POL-007",
        steps=(edit_policy(EUROPE, ingress=with_any_protocol(FROM_DATABASE), egress=with_any_protocol(TO_DATABASE)),),
        confirm=rule_has(EUROPE, "egress", TO_DATABASE, "udp"),
    ),
    Fault(
        name="policy-without-egress",
        summary=f"the policy of {WESTUS.name} has no egress rules",
        layer=Layer.POLICY,
        requirement="NET-POL-013",
        steps=(Patch(WESTUS.name, POLICY, {"spec": {"egress": None}}),),
        confirm=ruleset_lacks(WESTUS, "chain egress-"),
        follows=frozenset({"NET-POL-007", "NET-POL-014"}),
    ),
    Fault(
        name="policy-selector-contradicts-itself",
        summary=f"a peer selector in {EASTUS.name} both requires and excludes the same regions",
        layer=Layer.POLICY,
        requirement="NET-POL-003",
        steps=(
            edit_policy(
                EASTUS,
                ingress=excluding(FROM_DATABASE, "geography", *(region.name for region in LAB.regions)),
            ),
        ),
        confirm=ruleset_lacks(EASTUS, rule_comment("ingress", FROM_DATABASE)),
        follows=_DATABASE_ISOLATED | DENIALS | {"NET-POL-005", "NET-POL-006", "NET-POL-008"},
    ),
    Fault(
        name="policy-missing-in-a-cluster",
        summary=f"the policy is not applied in {EUROPE.name}",
        layer=Layer.POLICY,
        requirement="NET-POL-014",
        steps=(Delete(EUROPE.name, POLICY),),
        confirm=ruleset_is_empty(EUROPE),
        follows=DENIALS,
    ),
    Fault(
        name="policy-selector-matches-nothing",
        summary=f"{WESTUS.name} selects the metrics scraper by a label that no pod has",
        layer=Layer.POLICY,
        requirement="NET-POL-004",
        steps=(edit_policy(WESTUS, ingress=add_scraper_rule),),
        confirm=ingress_is_edited(WESTUS, add_scraper_rule),
        follows=frozenset({"NET-POL-011"}),
    ),
    *undeclared_allow_rules(
        EASTUS,
        POLICY,
        namespace=edit_policy(EASTUS, ingress=lambda rules: rules.append({"fromEndpoints": [_DEFAULT_NAMESPACE]})),
        address=edit_policy(EASTUS, egress=lambda rules: rules.append({"toCIDR": [UNDECLARED_CIDR]})),
        port=edit_policy(
            EASTUS,
            ingress=with_port(FROM_DATABASE, str(UNDECLARED_PORT)),
            egress=with_port(TO_DATABASE, str(UNDECLARED_PORT)),
        ),
    ),
    other_pods_isolated(WESTUS, EASTUS, POLICIES, _QUARANTINE),
    member_restart_blocked(LAB, WESTUS, edit_policy(WESTUS, egress=keep_only_dns), ruleset_lacks(WESTUS, "dport 2379")),
    Fault(
        name="policy-only-audited",
        summary=f"agents in {WESTUS.name} run in policy audit mode",
        layer=Layer.POLICY,
        requirement="NET-POL-011",
        steps=(_restart_with(WESTUS, **{"policy-audit-mode": "true"}),),
        confirm=ruleset_is_empty(WESTUS),
        follows=DENIALS,
    ),
    Fault(
        name="policy-never-enforced",
        summary=f"policy enforcement is disabled in {EASTUS.name}",
        layer=Layer.POLICY,
        requirement="NET-POL-013",
        steps=(_restart_with(EASTUS, **{"enable-policy": "never"}),),
        confirm=ruleset_is_empty(EASTUS),
        follows=DENIALS,
    ),
    Fault(
        name="policy-peers-of-any-cluster",
        summary=f"peer selectors in the policy of {WESTUS.name} omit the cluster",
        layer=Layer.POLICY,
        requirement="NET-POL-019",
        steps=(edit_policy(WESTUS, ingress=remove_cluster_label, egress=remove_cluster_label),),
        confirm=ingress_is_edited(WESTUS, remove_cluster_label),
        # Egress rules for local peers then match peers in every cluster.
        follows=frozenset({"NET-POL-013"}),
    ),
    Fault(
        name="policy-peer-namespace-implicit",
        summary=f"a client selector in {EASTUS.name} omits the namespace, so it defaults to the policy's own",
        layer=Layer.POLICY,
        requirement="NET-POL-020",
        steps=(Create(EASTUS.name, _NAMESPACED, _ALLOW_CLIENTS),),
        confirm=object_exists(EASTUS.name, f"{_NAMESPACED}/{_ALLOW_CLIENTS['metadata']['name']}"),
        follows=frozenset({"NET-POL-004"}),
    ),
    Fault(
        name="policy-omits-local-region",
        summary=f"the policy of {EASTUS.name} allows remote database pods but not local ones",
        layer=Layer.POLICY,
        requirement="NET-POL-008",
        steps=(edit_policy(EASTUS, ingress=excluding(FROM_DATABASE, "geography", EASTUS.name)),),
        confirm=ingress_is_edited(EASTUS, excluding(FROM_DATABASE, "geography", EASTUS.name)),
        follows=_DATABASE_ISOLATED | DENIALS,
    ),
    Fault(
        name="policy-blocks-dns",
        summary=f"the policy of {WESTUS.name} has no rule for DNS",
        layer=Layer.POLICY,
        requirement="NET-POL-009",
        steps=(edit_policy(WESTUS, egress=without_rule(TO_DNS)),),
        confirm=ruleset_lacks(WESTUS, "dport 53"),
        follows=_DATABASE_ISOLATED | {"NET-DNS-007"},
    ),
    Fault(
        name="policy-blocks-clients",
        summary=f"the policy of {EUROPE.name} has no ingress rule for clients",
        layer=Layer.POLICY,
        requirement="NET-POL-012",
        steps=(edit_policy(EUROPE, ingress=without_rule(FROM_CLIENTS)),),
        confirm=ruleset_lacks(EUROPE, rule_comment("ingress", FROM_CLIENTS)),
        follows=_DATABASE_ISOLATED | DENIALS,
    ),
    Fault(
        name="policy-blocks-sql-one-way",
        summary=f"database pods in {EASTUS.name} may not connect to port 26257",
        layer=Layer.POLICY,
        requirement="NET-POL-005",
        steps=(edit_policy(EASTUS, egress=without_port(TO_DATABASE, 26257)),),
        confirm=rule_has(EASTUS, "egress", TO_DATABASE, "26257", present=False),
        follows=_DATABASE_ISOLATED | DENIALS | {"NET-POL-008"},
    ),
    Fault(
        name="policy-blocks-console-one-way",
        summary=f"database pods in {WESTUS.name} deny port 8080 from other database pods",
        layer=Layer.POLICY,
        requirement="NET-POL-006",
        steps=(edit_policy(WESTUS, ingress=without_port(FROM_DATABASE, 8080)),),
        confirm=rule_has(WESTUS, "ingress", FROM_DATABASE, "8080", present=False),
        follows=_DATABASE_ISOLATED | DENIALS | {"NET-POL-008"},
    ),
    Fault(
        name="policy-denied-by-another",
        summary=f"a deny policy in {EASTUS.name} overrides the rule that allows SQL from {WESTUS.name}",
        layer=Layer.POLICY,
        requirement="NET-POL-005",
        steps=(Create(EASTUS.name, POLICIES, _DENY_SQL),),
        confirm=ruleset_has(EASTUS, '"ccnp/quarantine/ingressDeny/0"'),
        follows=_DATABASE_ISOLATED | DENIALS | {"NET-POL-012"},
    ),
    Fault(
        name="policy-remote-pods-unknown",
        summary=f"{WESTUS.name} does not export the endpoints of its database namespace",
        layer=Layer.POLICY,
        requirement="NET-POL-016",
        steps=(
            Patch(
                WESTUS.name,
                f"/api/v1/namespaces/{WESTUS.name}",
                {"metadata": {"annotations": {NAMESPACE_ANNOTATION: "false"}}},
            ),
        ),
        confirm=peer_is_unknown(EASTUS, WESTUS),
        follows=_DATABASE_ISOLATED | {"NET-POL-005", "NET-POL-006"},
    ),
    Fault(
        name="policy-with-a-misspelt-field",
        summary=f"the API server pruned a misspelt peer selector from the policy of {EUROPE.name}",
        layer=Layer.POLICY,
        requirement="NET-POL-022",
        steps=(apply_misspelt_policy(EUROPE),),
        confirm=rule_has(EUROPE, "ingress", FROM_CLIENTS, "saddr", present=False),
        follows=frozenset({"NET-POL-011", "NET-POL-015"}),
    ),
)
