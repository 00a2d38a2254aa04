"""Network policy faults on Calico (NET-POL): policy objects, tiers and federated endpoint identity."""

from collections.abc import Iterator
from typing import Any

from meshproof.analysis.formation.members import database_of
from meshproof.lab.admin import node_location
from meshproof.lab.calico.control_plane import FEDERATION_ACCOUNT, TYPHA
from meshproof.lab.calico.felix import ANTI_SPOOFING_RULE, RAW_CHAIN
from meshproof.lab.calico.felix import TABLE as FILTER_TABLE
from meshproof.lab.calico.policy.engine import TABLE
from meshproof.lab.calico.policy.seed import NAME
from meshproof.lab.calico.resources import cluster_object
from meshproof.lab.topology import LabTopology
from meshproof.model.layer import Layer
from meshproof.model.plan import DatabasePlan
from tests.trials.faults.expectations import DENIALS, FEDERATION_DOWN
from tests.trials.faults.model import Create, Delete, Fault, Patch, RunCommand
from tests.trials.faults.policy.enforcement import (
    UNDECLARED_CIDR,
    UNDECLARED_PORT,
    other_pods_isolated,
    policy_fault,
    undeclared_allow_rules,
)
from tests.trials.faults.steps.calico import (
    CALICO,
    DATABASE,
    POLICY,
    CreateNetworkSet,
    Rules,
    allow_port,
    append_rules,
    create_policy,
    deny_port,
    edit_policy,
    field_is_pruned,
    misspell_field,
    port_rules,
    replace_in_selectors,
    revoke_pod_access,
    without_dns,
)
from tests.trials.faults.steps.database_client import pod_path
from tests.trials.faults.steps.objects import EditObject, RestartPod, all_of
from tests.trials.faults.steps.policy import rules_lack, table_has

_TYPHA = f"/apis/apps/v1/namespaces/calico-system/deployments/{TYPHA}"
_FEDERATION_ROLE = f"/apis/rbac.authorization.k8s.io/v1/clusterroles/{FEDERATION_ACCOUNT}"
_SQL, _CONSOLE = DatabasePlan().sql_port, DatabasePlan().console_port
_UNUSED_PORT = 26258
_CLIENT = 'app == "cockroachdb-client"'
_DCS = 'app == "database-store"'
_UNLABELLED = '!has(app) && projectcalico.org/namespace == "meshproof"'
_DEFAULT_NAMESPACE = {"namespaceSelector": 'projectcalico.org/name == "default"'}

_ALLOW_ALL: Rules = [{"action": "Allow"}]


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the faults in Calico's policy objects."""
    first, second, third = lab.regions
    yield policy_fault(
        "policy-extra-port",
        f"{second.name} allows the unplanned port TCP {_UNUSED_PORT} from the database in {first.name}",
        "NET-POL-007",
        *allow_port(first, second, "TCP", _UNUSED_PORT),
        confirm=all_of(
            table_has(second, TABLE, f"tcp dport {_UNUSED_PORT}"), table_has(first, TABLE, f"tcp dport {_UNUSED_PORT}")
        ),
    )
    yield policy_fault(
        "policy-udp-left-open",
        f"{second.name} allows UDP {_SQL}, in addition to TCP, from the database in {first.name}",
        "NET-POL-007",
        *allow_port(first, second, "UDP", _SQL),
        confirm=all_of(table_has(second, TABLE, f"udp dport {_SQL}"), table_has(first, TABLE, f"udp dport {_SQL}")),
    )
    allow_sql = [{"action": "Allow", **_to_port(_SQL)}]
    yield policy_fault(
        "policy-allows-unauthorized-pods",
        f"a leftover test policy allows every pod to reach the database in {second.name}",
        "NET-POL-011",
        create_policy(second, "for-a-test", order=10, selector=DATABASE, types=["Ingress"], ingress=allow_sql),
        confirm=table_has(second, TABLE, "gnp/for-a-test/ingress/0"),
        follows={"NET-POL-015"},
    )
    yield policy_fault(
        "policy-egress-left-open",
        f"the policy of {first.name} applies only to ingress",
        "NET-POL-013",
        EditObject(first.name, POLICY, lambda _policy: {"spec": {"types": ["Ingress"], "egress": None}}),
        confirm=rules_lack(first, TABLE, f"gnp/{NAME}/egress/"),
        follows={"NET-POL-007", "NET-POL-014"},
    )
    to_store = {
        "action": "Allow",
        "protocol": "TCP",
        "destination": {"selector": _DCS, "nets": [str(first.plan.pod_cidr)]},
    }
    yield policy_fault(
        "policy-egress-to-another-role",
        f"database pods in {first.name} may connect to any port of local pods with the DCS label",
        "NET-POL-013",
        edit_policy(first, egress=append_rules(to_store)),
    )
    impossible = f'geography == "{second.name}" && geography == "{third.name}"'
    yield policy_fault(
        "policy-impossible-selector",
        f"an ingress selector in {first.name} requires a pod to be in both {second.name} and {third.name}",
        "NET-POL-003",
        edit_policy(first, ingress=lambda rules: [rules[0] | {"source": {"selector": impossible}}, *rules[1:]]),
        confirm=table_has(first, TABLE, f"gnp/{NAME}/ingress/0", present=False),
        follows=DENIALS | {"NET-POL-004", "NET-POL-005"},
    )
    scraper = {"action": "Allow", **_to_port(_CONSOLE), "source": {"selector": 'app == "prometeus"'}}
    yield policy_fault(
        "policy-selector-matches-nothing",
        f"{second.name} selects the metrics scraper by a label that no pod has",
        "NET-POL-004",
        edit_policy(second, ingress=append_rules(scraper)),
        follows={"NET-POL-011"},
    )
    yield policy_fault(
        "policy-missing-in-one-cluster",
        f"the policy is not applied in {third.name}; policies are not federated",
        "NET-POL-014",
        Delete(third.name, POLICY),
        confirm=rules_lack(third, TABLE, f"gnp/{NAME}/"),
        follows=DENIALS,
    )
    everything = {"selector": "all()", "types": ["Ingress", "Egress"], "ingress": _ALLOW_ALL, "egress": _ALLOW_ALL}
    yield policy_fault(
        "policy-higher-tier-allows-all",
        f"the first tier in {second.name} allows all traffic",
        "NET-POL-011",
        Create(second.name, f"{CALICO}/tiers", cluster_object("Tier", "migration", {"order": 1})),
        create_policy(second, "migration.allow-all", tier="migration", order=1, **everything),
        confirm=table_has(second, TABLE, "gnp/migration.allow-all/ingress/0"),
        # The tier shadows all later rules.
        follows=DENIALS | {"NET-POL-004"},
    )
    remote_only = replace_in_selectors(f'"{first.name}", ', "")
    yield policy_fault(
        "policy-omits-local-region",
        f"the policy of {first.name} allows remote database pods but not local ones",
        "NET-POL-005",
        edit_policy(first, ingress=remote_only, egress=remote_only),
        follows=DENIALS,
    )
    yield policy_fault(
        "policy-dns-udp-blocked",
        f"database pods in {first.name} may query DNS only over TCP",
        "NET-POL-009",
        edit_policy(first, egress=without_dns("UDP")),
        confirm=rules_lack(first, TABLE, f"gnp/{NAME}/", "udp dport 53"),
        # Resolvers try UDP first, so these pods resolve no names.
        follows={"NET-DNS-007"},
    )
    yield policy_fault(
        "policy-dns-tcp-blocked",
        f"database pods in {third.name} may query DNS only over UDP and cannot retry truncated responses",
        "NET-POL-009",
        edit_policy(third, egress=without_dns("TCP")),
        confirm=rules_lack(third, TABLE, f"gnp/{NAME}/", "tcp dport 53"),
    )
    yield policy_fault(
        "policy-clients-blocked",
        f"{third.name} selects clients by a label that they do not have",
        "NET-POL-012",
        edit_policy(third, ingress=replace_in_selectors(_CLIENT, 'app == "cockroachdb-clients"')),
        confirm=table_has(third, TABLE, f"gnp/{NAME}/ingress/1", present=False),
        follows=DENIALS | {"NET-POL-004"},
    )
    yield policy_fault(
        "policy-sql-blocked-one-way",
        f"SQL from database pods in {first.name} to {third.name} is denied; the reverse is allowed",
        "NET-POL-005",
        deny_port(first, "egress", third, _SQL),
        confirm=table_has(first, TABLE, f"tcp dport {_SQL} counter"),
        follows=DENIALS,
    )
    yield from undeclared_allow_rules(
        first,
        namespace=edit_policy(first, ingress=append_rules({"action": "Allow", "source": _DEFAULT_NAMESPACE})),
        address=edit_policy(
            first, egress=append_rules({"action": "Allow", "destination": {"nets": [UNDECLARED_CIDR]}})
        ),
        port=edit_policy(first, **port_rules("TCP", UNDECLARED_PORT)),
    )
    deny = {"action": "Deny", **_to_port(_CONSOLE), "source": {"nets": [str(first.plan.pod_cidr)]}}
    quarantine = create_policy(
        second, "quarantine", order=500, selector=_UNLABELLED, types=["Ingress"], ingress=[deny, *_ALLOW_ALL]
    )
    yield other_pods_isolated(second, first, quarantine)
    yield policy_fault(
        "policy-field-misspelt",
        f"the API server pruned a misspelt field from the policy of {second.name}",
        "NET-POL-022",
        EditObject(second.name, POLICY, misspell_field),
        confirm=field_is_pruned(second),
    )
    yield Fault(
        name="federation-cannot-read-pods",
        summary=f"the federation ServiceAccount in {second.name} lacks permission to read pods",
        layer=Layer.CONTROL,
        requirement="NET-POL-016",
        steps=(
            EditObject(second.name, _FEDERATION_ROLE, revoke_pod_access),
            # RBAC changes do not affect an open watch, so restart Typha.
            Patch(first.name, _TYPHA, {"spec": {"template": {"metadata": {"annotations": {"restarted": "now"}}}}}),
        ),
        confirm=table_has(first, TABLE, str(second.plan.pod_cidr.network_address).removesuffix("0"), present=False),
        follows=FEDERATION_DOWN,
    )
    network_set = CreateNetworkSet(first.name, second.name)
    yield policy_fault(
        "policy-network-set-stale",
        f"a GlobalNetworkSet in {first.name} has the previous IP of a database pod in {second.name}",
        "NET-POL-016",
        network_set,
        RestartPod(second.name, pod_path(database_of(lab.plan), second.name)),
        confirm=network_set.is_stale,
        follows={"NET-POL-011", "NET-POL-013"},
    )
    yield policy_fault(
        "policy-allows-spoofing",
        f"nodes in {third.name} lack the anti-spoofing rule for pod source addresses",
        "NET-POL-011",
        *(
            RunCommand(
                node_location(node),
                inject=("nft", "flush", "chain", *FILTER_TABLE.split(), RAW_CHAIN),
                revert=("nft", "add", "rule", *FILTER_TABLE.split(), RAW_CHAIN, ANTI_SPOOFING_RULE),
            )
            for node in third.nodes
        ),
        confirm=table_has(third, FILTER_TABLE, "spoofed", present=False),
    )


def _to_port(port: int) -> dict[str, Any]:
    return {"protocol": "TCP", "destination": {"ports": [port]}}
