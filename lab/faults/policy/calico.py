"""Network policy faults on Calico (NET-POL): policy objects, tiers and federated endpoint identity."""

from __future__ import annotations

import json

from analysis.core.layer import Layer
from analysis.formation.members import database_of
from lab.calico.control_plane import FEDERATION_ACCOUNT, TYPHA
from lab.calico.felix import ANTI_SPOOFING_RULE, RAW_CHAIN
from lab.calico.felix import TABLE as FILTER_TABLE
from lab.calico.policy.engine import TABLE
from lab.calico.policy.seed import NAME
from lab.faults.expectations import CROSS_REGION_FLOWS, DENIALS, FEDERATION_DOWN
from lab.faults.model import Create, Delete, Fault, Patch, RunCommand
from lab.faults.policy.enforcement import (
    UNDECLARED_CIDR,
    UNDECLARED_PORT,
    member_restart_blocked,
    other_pods_isolated,
    undeclared_allow_rules,
)
from lab.faults.steps.calico.policy import (
    DATABASE,
    POLICIES,
    POLICY,
    CreateNetworkSet,
    Rules,
    allow_port,
    append_rules,
    deny_policy,
    edit_policy,
    global_policy,
    is_misspelt,
    misspell_field,
    port_rules,
    replace_in_selectors,
    revoke_pod_access,
    without_dns,
)
from lab.faults.steps.calico.topology import CALICO, EAST, LAB, OHIO, WEST
from lab.faults.steps.node import node_location
from lab.faults.steps.objects import EditObject
from lab.faults.steps.policy import RestartPod, all_of, database_pod_path, table_has
from lab.topology import LabTopology

_TYPHA = f"/apis/apps/v1/namespaces/calico-system/deployments/{TYPHA}"
_OHIO_ADDRESSES = str(OHIO.plan.pod_cidr.network_address).removesuffix("0")
_FEDERATION_ROLE = f"/apis/rbac.authorization.k8s.io/v1/clusterroles/{FEDERATION_ACCOUNT}"
_PLAN = database_of(LAB.plan)
_SQL, _CONSOLE = _PLAN.sql_port, _PLAN.console_port
_UNUSED_PORT = 26258
_CLIENT = 'app == "cockroachdb-client"'
_DCS = 'app == "database-store"'
_DEFAULT_NAMESPACE = {"namespaceSelector": 'projectcalico.org/name == "default"'}
_IMPOSSIBLE = f'geography == "{OHIO.name}" && geography == "{WEST.name}"'

_ALLOW_ALL: Rules = [{"action": "Allow"}]

_OHIO_NETWORK_SET = CreateNetworkSet(EAST, OHIO, database_pod_path(LAB, OHIO))


def faults(lab: LabTopology) -> tuple[Fault, ...]:
    """Return the faults in Calico's policy objects."""
    east, ohio, west = lab.regions
    return (
        Fault(
            name="policy-extra-port",
            summary=f"{ohio.name} allows the unplanned port TCP {_UNUSED_PORT} from the database in {east.name}",
            layer=Layer.POLICY,
            requirement="NET-POL-007",
            steps=allow_port("TCP", _UNUSED_PORT),
            confirm=all_of(
                table_has(ohio, TABLE, f"tcp dport {_UNUSED_PORT}"), table_has(east, TABLE, f"tcp dport {_UNUSED_PORT}")
            ),
        ),
        Fault(
            name="policy-udp-left-open",
            summary=f"{ohio.name} allows UDP {_SQL}, in addition to TCP, from the database in {east.name}",
            layer=Layer.POLICY,
            requirement="NET-POL-007",
            steps=allow_port("UDP", _SQL),
            confirm=all_of(table_has(ohio, TABLE, f"udp dport {_SQL}"), table_has(east, TABLE, f"udp dport {_SQL}")),
        ),
        Fault(
            name="policy-allows-unauthorized-pods",
            summary=f"a leftover test policy allows every pod to reach the database in {ohio.name}",
            layer=Layer.POLICY,
            requirement="NET-POL-011",
            steps=(
                Create(
                    ohio.name,
                    POLICIES,
                    global_policy(
                        "for-a-test",
                        order=10,
                        selector=DATABASE,
                        types=["Ingress"],
                        ingress=[{"action": "Allow", "protocol": "TCP", "destination": {"ports": [_SQL]}}],
                    ),
                ),
            ),
            confirm=table_has(ohio, TABLE, "gnp/for-a-test/ingress/0"),
            follows=frozenset({"NET-POL-015"}),
        ),
        Fault(
            name="policy-egress-left-open",
            summary=f"the policy of {east.name} applies only to ingress",
            layer=Layer.POLICY,
            requirement="NET-POL-013",
            steps=(EditObject(east.name, POLICY, lambda _policy: {"spec": {"types": ["Ingress"], "egress": None}}),),
            confirm=table_has(east, TABLE, "chain egress", present=False),
            follows=frozenset({"NET-POL-007", "NET-POL-014"}),
        ),
        Fault(
            name="policy-egress-to-another-role",
            summary=f"database pods in {east.name} may connect to any port of local pods with the DCS label",
            layer=Layer.POLICY,
            requirement="NET-POL-013",
            steps=(
                edit_policy(
                    east,
                    egress=append_rules(
                        {
                            "action": "Allow",
                            "protocol": "TCP",
                            "destination": {"selector": _DCS, "nets": [str(east.plan.pod_cidr)]},
                        }
                    ),
                ),
            ),
            # Without a database no pod has this label, so nodes program the rule only once the test pods exist.
            confirm=lambda control: len((control.get(east.name, POLICY) or {})["spec"]["egress"]) == 5,
        ),
        Fault(
            name="policy-impossible-selector",
            summary=f"an ingress selector in {east.name} requires a pod to be in both {ohio.name} and {west.name}",
            layer=Layer.POLICY,
            requirement="NET-POL-003",
            steps=(
                edit_policy(east, ingress=lambda rules: [rules[0] | {"source": {"selector": _IMPOSSIBLE}}, *rules[1:]]),
            ),
            confirm=table_has(east, TABLE, f"gnp/{NAME}/ingress/0", present=False),
            follows=CROSS_REGION_FLOWS | DENIALS | {"NET-POL-004", "NET-POL-008"},
        ),
        Fault(
            name="policy-selector-matches-nothing",
            summary=f"{ohio.name} selects the metrics scraper by a label that no pod has",
            layer=Layer.POLICY,
            requirement="NET-POL-004",
            steps=(
                edit_policy(
                    ohio,
                    ingress=append_rules(
                        {
                            "action": "Allow",
                            "protocol": "TCP",
                            "source": {"selector": 'app == "prometeus"'},
                            "destination": {"ports": [_CONSOLE]},
                        }
                    ),
                ),
            ),
            confirm=lambda control: "prometeus" in json.dumps(control.get(ohio.name, POLICY)),
            follows=frozenset({"NET-POL-011"}),
        ),
        Fault(
            name="policy-missing-in-one-cluster",
            summary=f"the policy is not applied in {west.name}; policies are not federated",
            layer=Layer.POLICY,
            requirement="NET-POL-014",
            steps=(Delete(west.name, POLICY),),
            confirm=table_has(west, TABLE, "chain", present=False),
            follows=DENIALS,
        ),
        Fault(
            name="policy-higher-tier-allows-all",
            summary=f"the first tier in {ohio.name} allows all traffic",
            layer=Layer.POLICY,
            requirement="NET-POL-011",
            steps=(
                Create(
                    ohio.name,
                    f"{CALICO}/tiers",
                    {
                        "apiVersion": "crd.projectcalico.org/v1",
                        "kind": "Tier",
                        "metadata": {"name": "migration"},
                        "spec": {"order": 1},
                    },
                ),
                Create(
                    ohio.name,
                    POLICIES,
                    global_policy(
                        "migration.allow-all",
                        tier="migration",
                        order=1,
                        selector="all()",
                        types=["Ingress", "Egress"],
                        ingress=_ALLOW_ALL,
                        egress=_ALLOW_ALL,
                    ),
                ),
            ),
            confirm=table_has(ohio, TABLE, "gnp/migration.allow-all/ingress/0"),
            # The tier shadows all later rules.
            follows=DENIALS | {"NET-POL-004"},
        ),
        Fault(
            name="policy-omits-local-region",
            summary=f"the policy of {east.name} allows remote database pods but not local ones",
            layer=Layer.POLICY,
            requirement="NET-POL-008",
            steps=(
                edit_policy(
                    east,
                    ingress=replace_in_selectors(f'"{east.name}", ', ""),
                    egress=replace_in_selectors(f'"{east.name}", ', ""),
                ),
            ),
            confirm=lambda control: (
                f'"{east.name}", '
                not in (control.get(east.name, POLICY) or {})["spec"]["ingress"][0]["source"]["selector"]
            ),
            follows=DENIALS,
        ),
        Fault(
            name="policy-dns-udp-blocked",
            summary=f"database pods in {east.name} may query DNS only over TCP",
            layer=Layer.POLICY,
            requirement="NET-POL-009",
            steps=(edit_policy(east, egress=without_dns("UDP")),),
            confirm=table_has(east, TABLE, "udp dport 53", present=False),
            # Resolvers try UDP first, so these pods resolve no names.
            follows=frozenset({"NET-DNS-007"}),
        ),
        Fault(
            name="policy-dns-tcp-blocked",
            summary=f"database pods in {west.name} may query DNS only over UDP and cannot retry truncated responses",
            layer=Layer.POLICY,
            requirement="NET-POL-009",
            steps=(edit_policy(west, egress=without_dns("TCP")),),
            confirm=table_has(west, TABLE, "tcp dport 53", present=False),
        ),
        Fault(
            name="policy-clients-blocked",
            summary=f"{west.name} selects clients by a label that they do not have",
            layer=Layer.POLICY,
            requirement="NET-POL-012",
            steps=(edit_policy(west, ingress=replace_in_selectors(_CLIENT, 'app == "cockroachdb-clients"')),),
            confirm=table_has(west, TABLE, f"gnp/{NAME}/ingress/1", present=False),
            follows=DENIALS | {"NET-POL-004"},
        ),
        Fault(
            name="policy-console-blocked-one-way",
            summary=f"{ohio.name} denies TCP {_CONSOLE} only from the database pods in {east.name}",
            layer=Layer.POLICY,
            requirement="NET-POL-006",
            steps=(Create(ohio.name, POLICIES, deny_policy("ingress", "source", east, _CONSOLE)),),
            confirm=table_has(ohio, TABLE, f"tcp dport {_CONSOLE} counter"),
            follows=DENIALS,
        ),
        Fault(
            name="policy-sql-blocked-one-way",
            summary=f"SQL from database pods in {east.name} to {west.name} is denied; the reverse is allowed",
            layer=Layer.POLICY,
            requirement="NET-POL-005",
            steps=(Create(east.name, POLICIES, deny_policy("egress", "destination", west, _SQL)),),
            confirm=table_has(east, TABLE, f"tcp dport {_SQL} counter"),
            follows=DENIALS,
        ),
        *undeclared_allow_rules(
            east,
            POLICY,
            namespace=edit_policy(east, ingress=append_rules({"action": "Allow", "source": _DEFAULT_NAMESPACE})),
            address=edit_policy(
                east, egress=append_rules({"action": "Allow", "destination": {"nets": [UNDECLARED_CIDR]}})
            ),
            port=edit_policy(east, **port_rules("TCP", UNDECLARED_PORT)),
        ),
        other_pods_isolated(
            ohio,
            east,
            POLICIES,
            global_policy(
                "quarantine",
                order=500,
                selector='!has(app) && projectcalico.org/namespace == "meshproof"',
                types=["Ingress"],
                ingress=[
                    {
                        "action": "Deny",
                        "protocol": "TCP",
                        "source": {"nets": [str(east.plan.pod_cidr)]},
                        "destination": {"ports": [_CONSOLE]},
                    },
                    {"action": "Allow"},
                ],
            ),
            follows=frozenset({"NET-POL-004"}),
        ),
        Fault(
            name="policy-field-misspelt",
            summary=f"the API server pruned a misspelt field from the policy of {ohio.name}",
            layer=Layer.POLICY,
            requirement="NET-POL-022",
            steps=(EditObject(ohio.name, POLICY, misspell_field),),
            confirm=is_misspelt,
        ),
        member_restart_blocked(
            lab,
            ohio,
            edit_policy(ohio, egress=lambda rules: rules[:2]),
            table_has(ohio, TABLE, f"gnp/{NAME}/egress/2", present=False),
        ),
        Fault(
            name="federation-cannot-read-pods",
            summary=f"the federation ServiceAccount in {ohio.name} lacks permission to read pods",
            layer=Layer.CONTROL,
            requirement="NET-POL-016",
            steps=(
                EditObject(ohio.name, _FEDERATION_ROLE, revoke_pod_access),
                # RBAC changes do not affect an open watch, so restart Typha.
                Patch(east.name, _TYPHA, {"spec": {"template": {"metadata": {"annotations": {"restarted": "now"}}}}}),
            ),
            confirm=table_has(east, TABLE, _OHIO_ADDRESSES, present=False),
            follows=FEDERATION_DOWN,
        ),
        Fault(
            name="policy-network-set-stale",
            summary=f"a GlobalNetworkSet in {east.name} has the previous IP of a database pod in {ohio.name}",
            layer=Layer.POLICY,
            requirement="NET-POL-016",
            steps=(_OHIO_NETWORK_SET, RestartPod(ohio, database_pod_path(lab, ohio))),
            confirm=_OHIO_NETWORK_SET.is_stale,
            follows=frozenset({"NET-POL-011", "NET-POL-013"}),
        ),
        Fault(
            name="policy-allows-spoofing",
            summary=f"nodes in {west.name} lack the anti-spoofing rule for pod source addresses",
            layer=Layer.POLICY,
            requirement="NET-POL-011",
            steps=tuple(
                RunCommand(
                    node_location(node),
                    inject=("nft", "flush", "chain", *FILTER_TABLE.split(), RAW_CHAIN),
                    revert=("nft", "add", "rule", *FILTER_TABLE.split(), RAW_CHAIN, ANTI_SPOOFING_RULE),
                )
                for node in west.nodes
            ),
            confirm=table_has(west, FILTER_TABLE, "spoofed", present=False),
        ),
    )
