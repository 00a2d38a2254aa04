"""Network policy faults on Calico (NET-POL): policy objects, tiers and federated endpoint identity."""

from __future__ import annotations

import json

from analysis.core.layer import Layer
from analysis.formation.members import database_of
from lab.calico.control_plane import FEDERATION_ACCOUNT, TYPHA
from lab.calico.felix import OWN_ADDRESS_ONLY, RAW_CHAIN
from lab.calico.felix import TABLE as FILTER_TABLE
from lab.calico.policy.engine import TABLE
from lab.calico.policy.seed import NAME
from lab.faults.expectations import BETWEEN_REGIONS, DENIALS, UNCONNECTED
from lab.faults.model import Command, Create, Delete, Fault, Patch
from lab.faults.policy.enforcement import (
    UNDECLARED_CIDR,
    UNDECLARED_PORT,
    others_closed,
    restarted_member_stopped,
    undeclared_allow_rules,
)
from lab.faults.steps.calico.policy import (
    DATABASE,
    POLICIES,
    POLICY,
    Rules,
    SetOf,
    another,
    blind,
    deny,
    edited,
    for_both,
    is_misspelt,
    misspelt,
    port_rules,
    selecting,
    with_rules,
    without_dns,
)
from lab.faults.steps.calico.topology import CALICO, EAST, LAB, OHIO, WEST
from lab.faults.steps.node import place
from lab.faults.steps.objects import Edited
from lab.faults.steps.policy import PodRestarted, all_of, database_pod, says

_TYPHA = f"/apis/apps/v1/namespaces/calico-system/deployments/{TYPHA}"
_OHIO_ADDRESSES = str(OHIO.plan.pod_cidr.network_address).removesuffix("0")
_FEDERATION_ROLE = f"/apis/rbac.authorization.k8s.io/v1/clusterroles/{FEDERATION_ACCOUNT}"
_PLAN = database_of(LAB.plan)
_SQL, _CONSOLE = _PLAN.sql_port, _PLAN.console_port
_UNUSED = 26258
_CLIENT = 'app == "cockroachdb-client"'
_STORE = 'app == "database-store"'
_DEFAULT_NAMESPACE = {"namespaceSelector": 'projectcalico.org/name == "default"'}
_IMPOSSIBLE = f'geography == "{OHIO.name}" && geography == "{WEST.name}"'

_ALLOW_ALL: Rules = [{"action": "Allow"}]

_SET_OF_OHIO = SetOf(EAST, OHIO, database_pod(LAB, OHIO))

FAULTS: tuple[Fault, ...] = (
    Fault(
        name="policy-extra-port",
        summary=f"{OHIO.name} allows the unplanned port TCP {_UNUSED} from the database in {EAST.name}",
        layer=Layer.POLICY,
        requirement="NET-POL-007",
        steps=for_both("TCP", _UNUSED),
        confirm=all_of(says(OHIO, TABLE, f"tcp dport {_UNUSED}"), says(EAST, TABLE, f"tcp dport {_UNUSED}")),
    ),
    Fault(
        name="policy-udp-left-open",
        summary=f"{OHIO.name} allows UDP {_SQL}, in addition to TCP, from the database in {EAST.name}",
        layer=Layer.POLICY,
        requirement="NET-POL-007",
        steps=for_both("UDP", _SQL),
        confirm=all_of(says(OHIO, TABLE, f"udp dport {_SQL}"), says(EAST, TABLE, f"udp dport {_SQL}")),
    ),
    Fault(
        name="policy-allows-unauthorized-pods",
        summary=f"a leftover test policy allows every pod to reach the database in {OHIO.name}",
        layer=Layer.POLICY,
        requirement="NET-POL-011",
        steps=(
            Create(
                OHIO.name,
                POLICIES,
                another(
                    "for-a-test",
                    order=10,
                    selector=DATABASE,
                    types=["Ingress"],
                    ingress=[{"action": "Allow", "protocol": "TCP", "destination": {"ports": [_SQL]}}],
                ),
            ),
        ),
        confirm=says(OHIO, TABLE, "gnp/for-a-test/ingress/0"),
        follows=frozenset({"NET-POL-015"}),
    ),
    Fault(
        name="policy-egress-left-open",
        summary=f"the policy of {EAST.name} applies only to ingress",
        layer=Layer.POLICY,
        requirement="NET-POL-013",
        steps=(Edited(EAST.name, POLICY, lambda _policy: {"spec": {"types": ["Ingress"], "egress": None}}),),
        confirm=says(EAST, TABLE, "chain egress", present=False),
        follows=frozenset({"NET-POL-007", "NET-POL-014"}),
    ),
    Fault(
        name="policy-egress-to-another-role",
        summary=f"database pods in {EAST.name} may connect to any port of local pods with the DCS label",
        layer=Layer.POLICY,
        requirement="NET-POL-013",
        steps=(
            edited(
                EAST,
                egress=with_rules(
                    {
                        "action": "Allow",
                        "protocol": "TCP",
                        "destination": {"selector": _STORE, "nets": [str(EAST.plan.pod_cidr)]},
                    }
                ),
            ),
        ),
        # Without a database no pod has this label, so nodes program the rule only once the test pods exist.
        confirm=lambda control: len((control.get(EAST.name, POLICY) or {})["spec"]["egress"]) == 5,
    ),
    Fault(
        name="policy-impossible-selector",
        summary=f"an ingress selector in {EAST.name} requires a pod to be in both {OHIO.name} and {WEST.name}",
        layer=Layer.POLICY,
        requirement="NET-POL-003",
        steps=(edited(EAST, ingress=lambda rules: [rules[0] | {"source": {"selector": _IMPOSSIBLE}}, *rules[1:]]),),
        confirm=says(EAST, TABLE, f"gnp/{NAME}/ingress/0", present=False),
        follows=BETWEEN_REGIONS | DENIALS | {"NET-POL-004", "NET-POL-008"},
    ),
    Fault(
        name="policy-selector-matches-nothing",
        summary=f"{OHIO.name} selects the metrics scraper by a label that no pod has",
        layer=Layer.POLICY,
        requirement="NET-POL-004",
        steps=(
            edited(
                OHIO,
                ingress=with_rules(
                    {
                        "action": "Allow",
                        "protocol": "TCP",
                        "source": {"selector": 'app == "prometeus"'},
                        "destination": {"ports": [_CONSOLE]},
                    }
                ),
            ),
        ),
        confirm=lambda control: "prometeus" in json.dumps(control.get(OHIO.name, POLICY)),
        follows=frozenset({"NET-POL-011"}),
    ),
    Fault(
        name="policy-missing-in-one-cluster",
        summary=f"the policy is not applied in {WEST.name}; policies are not federated",
        layer=Layer.POLICY,
        requirement="NET-POL-014",
        steps=(Delete(WEST.name, POLICY),),
        confirm=says(WEST, TABLE, "chain", present=False),
        follows=DENIALS,
    ),
    Fault(
        name="policy-higher-tier-allows-all",
        summary=f"the first tier in {OHIO.name} allows all traffic",
        layer=Layer.POLICY,
        requirement="NET-POL-011",
        steps=(
            Create(
                OHIO.name,
                f"{CALICO}/tiers",
                {
                    "apiVersion": "crd.projectcalico.org/v1",
                    "kind": "Tier",
                    "metadata": {"name": "migration"},
                    "spec": {"order": 1},
                },
            ),
            Create(
                OHIO.name,
                POLICIES,
                another(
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
        confirm=says(OHIO, TABLE, "gnp/migration.allow-all/ingress/0"),
        # The tier shadows all later rules.
        follows=DENIALS | {"NET-POL-004"},
    ),
    Fault(
        name="policy-omits-local-region",
        summary=f"the policy of {EAST.name} allows remote database pods but not local ones",
        layer=Layer.POLICY,
        requirement="NET-POL-008",
        steps=(
            edited(
                EAST,
                ingress=selecting(f'"{EAST.name}", ', ""),
                egress=selecting(f'"{EAST.name}", ', ""),
            ),
        ),
        confirm=lambda control: (
            f'"{EAST.name}", ' not in (control.get(EAST.name, POLICY) or {})["spec"]["ingress"][0]["source"]["selector"]
        ),
        follows=DENIALS,
    ),
    Fault(
        name="policy-dns-udp-blocked",
        summary=f"database pods in {EAST.name} may query DNS only over TCP",
        layer=Layer.POLICY,
        requirement="NET-POL-009",
        steps=(edited(EAST, egress=without_dns("UDP")),),
        confirm=says(EAST, TABLE, "udp dport 53", present=False),
        # Resolvers try UDP first, so these pods resolve no names.
        follows=frozenset({"NET-DNS-007"}),
    ),
    Fault(
        name="policy-dns-tcp-blocked",
        summary=f"database pods in {WEST.name} may query DNS only over UDP and cannot retry truncated responses",
        layer=Layer.POLICY,
        requirement="NET-POL-009",
        steps=(edited(WEST, egress=without_dns("TCP")),),
        confirm=says(WEST, TABLE, "tcp dport 53", present=False),
    ),
    Fault(
        name="policy-clients-blocked",
        summary=f"{WEST.name} selects clients by a label that they do not have",
        layer=Layer.POLICY,
        requirement="NET-POL-012",
        steps=(edited(WEST, ingress=selecting(_CLIENT, 'app == "cockroachdb-clients"')),),
        confirm=says(WEST, TABLE, f"gnp/{NAME}/ingress/1", present=False),
        follows=DENIALS | {"NET-POL-004"},
    ),
    Fault(
        name="policy-console-blocked-one-way",
        summary=f"{OHIO.name} denies TCP {_CONSOLE} only from the database pods in {EAST.name}",
        layer=Layer.POLICY,
        requirement="NET-POL-006",
        steps=(Create(OHIO.name, POLICIES, deny("ingress", "source", EAST, _CONSOLE)),),
        confirm=says(OHIO, TABLE, f"tcp dport {_CONSOLE} counter"),
        follows=DENIALS,
    ),
    Fault(
        name="policy-sql-blocked-one-way",
        summary=f"SQL from database pods in {EAST.name} to {WEST.name} is denied; the reverse is allowed",
        layer=Layer.POLICY,
        requirement="NET-POL-005",
        steps=(Create(EAST.name, POLICIES, deny("egress", "destination", WEST, _SQL)),),
        confirm=says(EAST, TABLE, f"tcp dport {_SQL} counter"),
        follows=DENIALS,
    ),
    *undeclared_allow_rules(
        EAST,
        POLICY,
        namespace=edited(EAST, ingress=with_rules({"action": "Allow", "source": _DEFAULT_NAMESPACE})),
        address=edited(EAST, egress=with_rules({"action": "Allow", "destination": {"nets": [UNDECLARED_CIDR]}})),
        port=edited(EAST, **port_rules("TCP", UNDECLARED_PORT)),
    ),
    others_closed(
        OHIO,
        EAST,
        POLICIES,
        another(
            "quarantine",
            order=500,
            selector='!has(app) && projectcalico.org/namespace == "meshproof"',
            types=["Ingress"],
            ingress=[
                {
                    "action": "Deny",
                    "protocol": "TCP",
                    "source": {"nets": [str(EAST.plan.pod_cidr)]},
                    "destination": {"ports": [_CONSOLE]},
                },
                {"action": "Allow"},
            ],
        ),
        follows=frozenset({"NET-POL-004"}),
    ),
    Fault(
        name="policy-field-misspelt",
        summary=f"the API server pruned a misspelt field from the policy of {OHIO.name}",
        layer=Layer.POLICY,
        requirement="NET-POL-022",
        steps=(Edited(OHIO.name, POLICY, misspelt),),
        confirm=is_misspelt,
    ),
    restarted_member_stopped(
        LAB,
        OHIO,
        edited(OHIO, egress=lambda rules: rules[:2]),
        says(OHIO, TABLE, f"gnp/{NAME}/egress/2", present=False),
    ),
    Fault(
        name="federation-cannot-read-pods",
        summary=f"the federation ServiceAccount in {OHIO.name} lacks permission to read pods",
        layer=Layer.CONTROL,
        requirement="NET-POL-016",
        steps=(
            Edited(OHIO.name, _FEDERATION_ROLE, blind),
            # RBAC changes do not affect an open watch, so restart Typha.
            Patch(EAST.name, _TYPHA, {"spec": {"template": {"metadata": {"annotations": {"restarted": "now"}}}}}),
        ),
        confirm=says(EAST, TABLE, _OHIO_ADDRESSES, present=False),
        follows=UNCONNECTED,
    ),
    Fault(
        name="policy-network-set-stale",
        summary=f"a GlobalNetworkSet in {EAST.name} has the previous IP of a database pod in {OHIO.name}",
        layer=Layer.POLICY,
        requirement="NET-POL-016",
        steps=(_SET_OF_OHIO, PodRestarted(OHIO, database_pod(LAB, OHIO))),
        confirm=_SET_OF_OHIO.is_stale,
        follows=frozenset({"NET-POL-011", "NET-POL-013"}),
    ),
    Fault(
        name="policy-allows-spoofing",
        summary=f"nodes in {WEST.name} lack the anti-spoofing rule for pod source addresses",
        layer=Layer.POLICY,
        requirement="NET-POL-011",
        steps=tuple(
            Command(
                place(node),
                breaking=("nft", "flush", "chain", *FILTER_TABLE.split(), RAW_CHAIN),
                mending=("nft", "add", "rule", *FILTER_TABLE.split(), RAW_CHAIN, OWN_ADDRESS_ONLY),
            )
            for node in WEST.nodes
        ),
        confirm=says(WEST, FILTER_TABLE, "spoofed", present=False),
    ),
)
