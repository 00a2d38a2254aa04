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
    others_closed,
    restarted_member_stopped,
    undeclared_allow_rules,
)
from lab.faults.steps.cilium.components import AGENT, Restarted
from lab.faults.steps.cilium.policy import (
    FROM_CLIENTS,
    FROM_DATABASE,
    POLICIES,
    POLICY,
    TO_DATABASE,
    TO_DNS,
    a_peer_is_lost,
    api_has,
    changed,
    comment,
    denial,
    for_a_scraper,
    line_says,
    misspelt_as_applied,
    node_lacks,
    node_says,
    of_any_protocol,
    of_anybody,
    of_no_cluster,
    only_dns,
    polices_nothing,
    unless,
    with_port,
    without,
    without_port,
)
from lab.faults.steps.cilium.topology import CILIUM, CONFIG, EASTUS, EUROPE, LAB, WESTUS
from lab.faults.steps.objects import object_is_there
from lab.topology import LabRegion

_STRAY_PORT = "26258"
_NAMESPACED = f"{CILIUM}/namespaces/{EASTUS.name}/ciliumnetworkpolicies"

DATABASE_SHUT_OUT = frozenset(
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


def _restarted(region: LabRegion, **settings: str) -> Step:
    """Change cilium-config and restart the agents, which read it only at start-up."""
    return Restarted(Patch(region.name, CONFIG, {"data": settings}), region.name, (AGENT,))


_DENIAL = denial({"matchLabels": {"app": "cockroachdb"}}, WESTUS, 26257)
_DEFAULT_NAMESPACE = {"matchLabels": {NAMESPACE_KEY: "default", CLUSTER_KEY: str(EASTUS.plan.cluster_name)}}
_STRANGERS = {
    "matchLabels": {NAMESPACE_KEY: "meshproof"},
    "matchExpressions": [{"key": "app", "operator": "DoesNotExist"}],
}
_QUARANTINE = denial(_STRANGERS, EASTUS, 8080, ingress=[{"fromEntities": ["all"]}])

_LET_CLIENTS_IN: dict[str, Any] = {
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
            changed(WESTUS, ingress=with_port(FROM_DATABASE, _STRAY_PORT), egress=with_port(TO_DATABASE, _STRAY_PORT)),
        ),
        confirm=line_says(WESTUS, "egress", TO_DATABASE, _STRAY_PORT),
    ),
    Fault(
        name="policy-allows-unlabelled-pods",
        summary=f"the policy of {EASTUS.name} selects clients only by cluster and namespace",
        layer=Layer.POLICY,
        requirement="NET-POL-011",
        steps=(changed(EASTUS, ingress=of_anybody(FROM_CLIENTS)),),
        confirm=api_has(EASTUS, of_anybody(FROM_CLIENTS)),
        # The pods of the label change test are allowed before they get the label.
        follows=frozenset({"NET-POL-015"}),
    ),
    Fault(
        name="policy-names-no-protocol",
        summary=f"the policy of {EUROPE.name} opens the database's ports for any protocol",
        layer=Layer.POLICY,
        requirement="NET-POL-007",
        steps=(changed(EUROPE, ingress=of_any_protocol(FROM_DATABASE), egress=of_any_protocol(TO_DATABASE)),),
        confirm=line_says(EUROPE, "egress", TO_DATABASE, "udp"),
    ),
    Fault(
        name="policy-without-egress",
        summary=f"the policy of {WESTUS.name} has no egress rules",
        layer=Layer.POLICY,
        requirement="NET-POL-013",
        steps=(Patch(WESTUS.name, POLICY, {"spec": {"egress": None}}),),
        confirm=node_lacks(WESTUS, "chain egress-"),
        follows=frozenset({"NET-POL-007", "NET-POL-014"}),
    ),
    Fault(
        name="policy-selector-contradicts-itself",
        summary=f"a peer selector in {EASTUS.name} both requires and excludes the same regions",
        layer=Layer.POLICY,
        requirement="NET-POL-003",
        steps=(
            changed(
                EASTUS,
                ingress=unless(FROM_DATABASE, "geography", *(region.name for region in LAB.regions)),
            ),
        ),
        confirm=node_lacks(EASTUS, comment("ingress", FROM_DATABASE)),
        follows=DATABASE_SHUT_OUT | DENIALS | {"NET-POL-005", "NET-POL-006", "NET-POL-008"},
    ),
    Fault(
        name="policy-missing-in-a-cluster",
        summary=f"the policy is not applied in {EUROPE.name}",
        layer=Layer.POLICY,
        requirement="NET-POL-014",
        steps=(Delete(EUROPE.name, POLICY),),
        confirm=polices_nothing(EUROPE),
        follows=DENIALS,
    ),
    Fault(
        name="policy-selector-matches-nothing",
        summary=f"{WESTUS.name} selects the metrics scraper by a label that no pod has",
        layer=Layer.POLICY,
        requirement="NET-POL-004",
        steps=(changed(WESTUS, ingress=for_a_scraper),),
        confirm=api_has(WESTUS, for_a_scraper),
        follows=frozenset({"NET-POL-011"}),
    ),
    *undeclared_allow_rules(
        EASTUS,
        POLICY,
        namespace=changed(EASTUS, ingress=lambda rules: rules.append({"fromEndpoints": [_DEFAULT_NAMESPACE]})),
        address=changed(EASTUS, egress=lambda rules: rules.append({"toCIDR": [UNDECLARED_CIDR]})),
        port=changed(
            EASTUS,
            ingress=with_port(FROM_DATABASE, str(UNDECLARED_PORT)),
            egress=with_port(TO_DATABASE, str(UNDECLARED_PORT)),
        ),
    ),
    others_closed(WESTUS, EASTUS, POLICIES, _QUARANTINE),
    restarted_member_stopped(LAB, WESTUS, changed(WESTUS, egress=only_dns), node_lacks(WESTUS, "dport 2379")),
    Fault(
        name="policy-only-audited",
        summary=f"agents in {WESTUS.name} run in policy audit mode",
        layer=Layer.POLICY,
        requirement="NET-POL-011",
        steps=(_restarted(WESTUS, **{"policy-audit-mode": "true"}),),
        confirm=polices_nothing(WESTUS),
        follows=DENIALS,
    ),
    Fault(
        name="policy-never-enforced",
        summary=f"policy enforcement is disabled in {EASTUS.name}",
        layer=Layer.POLICY,
        requirement="NET-POL-013",
        steps=(_restarted(EASTUS, **{"enable-policy": "never"}),),
        confirm=polices_nothing(EASTUS),
        follows=DENIALS,
    ),
    Fault(
        name="policy-peers-of-any-cluster",
        summary=f"peer selectors in the policy of {WESTUS.name} omit the cluster",
        layer=Layer.POLICY,
        requirement="NET-POL-019",
        steps=(changed(WESTUS, ingress=of_no_cluster, egress=of_no_cluster),),
        confirm=api_has(WESTUS, of_no_cluster),
        # Egress rules for local peers then match peers in every cluster.
        follows=frozenset({"NET-POL-013"}),
    ),
    Fault(
        name="policy-peer-namespace-implicit",
        summary=f"a client selector in {EASTUS.name} omits the namespace, so it defaults to the policy's own",
        layer=Layer.POLICY,
        requirement="NET-POL-020",
        steps=(Create(EASTUS.name, _NAMESPACED, _LET_CLIENTS_IN),),
        confirm=object_is_there(EASTUS.name, f"{_NAMESPACED}/{_LET_CLIENTS_IN['metadata']['name']}"),
        follows=frozenset({"NET-POL-004"}),
    ),
    Fault(
        name="policy-omits-local-region",
        summary=f"the policy of {EASTUS.name} allows remote database pods but not local ones",
        layer=Layer.POLICY,
        requirement="NET-POL-008",
        steps=(changed(EASTUS, ingress=unless(FROM_DATABASE, "geography", EASTUS.name)),),
        confirm=api_has(EASTUS, unless(FROM_DATABASE, "geography", EASTUS.name)),
        follows=DATABASE_SHUT_OUT | DENIALS,
    ),
    Fault(
        name="policy-blocks-dns",
        summary=f"the policy of {WESTUS.name} has no rule for DNS",
        layer=Layer.POLICY,
        requirement="NET-POL-009",
        steps=(changed(WESTUS, egress=without(TO_DNS)),),
        confirm=node_lacks(WESTUS, "dport 53"),
        follows=DATABASE_SHUT_OUT | {"NET-DNS-007"},
    ),
    Fault(
        name="policy-blocks-clients",
        summary=f"the policy of {EUROPE.name} has no ingress rule for clients",
        layer=Layer.POLICY,
        requirement="NET-POL-012",
        steps=(changed(EUROPE, ingress=without(FROM_CLIENTS)),),
        confirm=node_lacks(EUROPE, comment("ingress", FROM_CLIENTS)),
        follows=DATABASE_SHUT_OUT | DENIALS,
    ),
    Fault(
        name="policy-blocks-sql-one-way",
        summary=f"database pods in {EASTUS.name} may not connect to port 26257",
        layer=Layer.POLICY,
        requirement="NET-POL-005",
        steps=(changed(EASTUS, egress=without_port(TO_DATABASE, 26257)),),
        confirm=line_says(EASTUS, "egress", TO_DATABASE, "26257", present=False),
        follows=DATABASE_SHUT_OUT | DENIALS | {"NET-POL-008"},
    ),
    Fault(
        name="policy-blocks-console-one-way",
        summary=f"database pods in {WESTUS.name} deny port 8080 from other database pods",
        layer=Layer.POLICY,
        requirement="NET-POL-006",
        steps=(changed(WESTUS, ingress=without_port(FROM_DATABASE, 8080)),),
        confirm=line_says(WESTUS, "ingress", FROM_DATABASE, "8080", present=False),
        follows=DATABASE_SHUT_OUT | DENIALS | {"NET-POL-008"},
    ),
    Fault(
        name="policy-denied-by-another",
        summary=f"a deny policy in {EASTUS.name} overrides the rule that allows SQL from {WESTUS.name}",
        layer=Layer.POLICY,
        requirement="NET-POL-005",
        steps=(Create(EASTUS.name, POLICIES, _DENIAL),),
        confirm=node_says(EASTUS, '"ccnp/quarantine/ingressDeny/0"'),
        follows=DATABASE_SHUT_OUT | DENIALS | {"NET-POL-012"},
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
        confirm=a_peer_is_lost(EASTUS, WESTUS),
        follows=DATABASE_SHUT_OUT | {"NET-POL-005", "NET-POL-006"},
    ),
    Fault(
        name="policy-with-a-misspelt-field",
        summary=f"the API server pruned a misspelt peer selector from the policy of {EUROPE.name}",
        layer=Layer.POLICY,
        requirement="NET-POL-022",
        steps=(misspelt_as_applied(EUROPE),),
        confirm=line_says(EUROPE, "ingress", FROM_CLIENTS, "saddr", present=False),
        follows=frozenset({"NET-POL-011", "NET-POL-015"}),
    ),
)
