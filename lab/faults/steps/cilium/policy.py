"""Fault steps that edit Cilium policies, and conditions on the rules that nodes program from them."""

import json
from collections.abc import Callable
from copy import deepcopy
from typing import Any

from meshproof.lab.cilium.isolation import CLUSTER_KEY, NAME, NAMESPACE_KEY
from meshproof.lab.cilium.policy.enforcer import TABLE
from meshproof.lab.faults.model import Confirm, Control, Create
from meshproof.lab.faults.steps.cilium import CILIUM
from meshproof.lab.faults.steps.database_client import pod_address
from meshproof.lab.faults.steps.objects import EditObject, all_of
from meshproof.lab.faults.steps.policy import LAST_APPLIED, region_ruleset, table_has
from meshproof.lab.topology import LabRegion

POLICIES = f"{CILIUM}/ciliumclusterwidenetworkpolicies"
POLICY = f"{POLICIES}/{NAME}"
_KIND = "CiliumClusterwideNetworkPolicy"
FROM_DATABASE, FROM_CLIENTS = 0, 1
TO_DNS, TO_DATABASE = 0, 1
"""Rule indexes in the ingress and egress sections of the lab's initial policy."""

Rules = list[dict[str, Any]]
RulesEdit = Callable[[Rules], None]


def edit_policy(region: LabRegion, **changes: RulesEdit) -> EditObject:
    """Return a step that edits the policy's rules. The keywords are `ingress` and `egress`."""

    def change(policy: dict[str, Any]) -> dict[str, Any]:
        spec = deepcopy(policy["spec"])
        for section, edit in changes.items():
            edit(spec[section])
        return {"spec": spec}

    return EditObject(region.name, POLICY, change)


def _peer(rules: Rules, index: int) -> dict[str, Any]:
    """Return the only peer selector of a rule."""
    (peer,) = rules[index].get("fromEndpoints") or rules[index]["toEndpoints"]
    selector: dict[str, Any] = peer
    return selector


def _ports(rules: Rules, index: int) -> list[dict[str, Any]]:
    ports: list[dict[str, Any]] = rules[index]["toPorts"][0]["ports"]
    return ports


def with_port(index: int, port: str) -> RulesEdit:
    """Return an edit that adds a TCP port to a rule."""
    return lambda rules: _ports(rules, index).append({"port": port, "protocol": "TCP"})


def without_port(index: int, port: int) -> RulesEdit:
    """Return an edit that removes a port from a rule."""

    def change(rules: Rules) -> None:
        rules[index]["toPorts"][0]["ports"] = [row for row in _ports(rules, index) if row["port"] != str(port)]

    return change


def with_any_protocol(index: int) -> RulesEdit:
    """Return an edit that sets the protocol of a rule's ports to ANY."""

    def change(rules: Rules) -> None:
        for row in _ports(rules, index):
            row["protocol"] = "ANY"

    return change


def without_rule(index: int) -> RulesEdit:
    """Return an edit that deletes a rule."""

    def change(rules: Rules) -> None:
        del rules[index]

    return change


def without_pod_labels(index: int) -> RulesEdit:
    """Return an edit that reduces a rule's peer selector to cluster and namespace."""

    def change(rules: Rules) -> None:
        peer = _peer(rules, index)
        peer.pop("matchLabels")
        peer["matchExpressions"] = [row for row in peer["matchExpressions"] if ":" in row["key"] or "." in row["key"]]

    return change


def excluding(index: int, key: str, *values: str) -> RulesEdit:
    """Return an edit that adds a NotIn expression to a rule's peer selector."""
    return lambda rules: _peer(rules, index)["matchExpressions"].append(
        {"key": key, "operator": "NotIn", "values": list(values)}
    )


def including(index: int, key: str, value: str) -> RulesEdit:
    """Return an edit that adds a value to an In expression of a rule's peer selector."""

    def change(rules: Rules) -> None:
        next(row for row in _peer(rules, index)["matchExpressions"] if row["key"] == key)["values"].append(value)

    return change


def remove_cluster_label(rules: Rules) -> None:
    """Remove the cluster label from all peer selectors."""
    for index in range(len(rules)):
        peer = _peer(rules, index)
        peer.get("matchLabels", {}).pop(CLUSTER_KEY, None)
        if "matchExpressions" in peer:
            peer["matchExpressions"] = [row for row in peer["matchExpressions"] if row["key"] != CLUSTER_KEY]


def add_scraper_rule(rules: Rules) -> None:
    """Append a copy of the client rule for a metrics scraper, with a misspelt label."""
    rule = deepcopy(rules[FROM_CLIENTS])
    _peer([rule], 0)["matchLabels"]["app"] = "prometeus"
    rules.append(rule)


def misspell_field(policy: dict[str, Any]) -> dict[str, Any]:
    """Return the effect of `kubectl apply --validate=false` with a misspelt field: only the annotation retains it."""
    spec = deepcopy(policy["spec"])
    spec["ingress"][FROM_CLIENTS]["fromEndpoint"] = spec["ingress"][FROM_CLIENTS].pop("fromEndpoints")
    applied = {"apiVersion": "cilium.io/v2", "kind": _KIND, "metadata": {"name": NAME}, "spec": spec}
    return {"metadata": {"annotations": {LAST_APPLIED: json.dumps(applied)}}, "spec": spec}


def ruleset_has(region: LabRegion, text: str, *, present: bool = True) -> Confirm:
    """Confirm that `text` occurs, or does not occur, in the policy rules of a region's nodes."""
    return table_has(region, TABLE, text, present=present)


def ruleset_lacks(region: LabRegion, text: str) -> Confirm:
    """Confirm that a region's nodes enforce policy and that no rule contains `text`."""
    return all_of(ruleset_has(region, "chain ingress-"), ruleset_has(region, text, present=False))


def ruleset_is_empty(region: LabRegion) -> Confirm:
    """Confirm that a region's nodes have no policy rules."""
    return ruleset_has(region, "chain ", present=False)


def rule_comment(section: str, index: int) -> str:
    """Return the nftables comment that identifies a policy rule."""
    return f'"ccnp/{NAME}/{section}/{index}"'


def rule_has(region: LabRegion, section: str, index: int, text: str, *, present: bool = True) -> Confirm:
    """Confirm that a policy rule is programmed and that its nftables rules contain, or lack, `text`."""
    mark = rule_comment(section, index)

    def confirm(control: Control) -> bool:
        lines = [line for line in region_ruleset(control, region, TABLE).splitlines() if mark in line]
        return bool(lines) and any(text in line for line in lines) is present

    return confirm


def peer_is_unknown(region: LabRegion, remote: LabRegion) -> Confirm:
    """Confirm that a region's policy rules lack the IP of the remote region's first database pod."""

    def confirm(control: Control) -> bool:
        address = pod_address(control, remote.name)
        ruleset = region_ruleset(control, region, TABLE)
        return bool(address) and "chain ingress-" in ruleset and f"{address}," not in ruleset.replace(" }", ",")

    return confirm


def deny_port(region: LabRegion, selector: dict[str, Any], denied: LabRegion, port: int, **sections: Any) -> Create:
    """Return a step that denies a TCP port of the selected pods in `region` to all pods of the region `denied`."""
    peer = {
        "matchExpressions": [
            {"key": NAMESPACE_KEY, "operator": "Exists"},
            {"key": CLUSTER_KEY, "operator": "In", "values": [str(denied.plan.cluster_name)]},
        ]
    }
    ports = [{"ports": [{"port": str(port), "protocol": "TCP"}]}]
    spec = {"endpointSelector": selector, "ingressDeny": [{"fromEndpoints": [peer], "toPorts": ports}], **sections}
    manifest = {"apiVersion": "cilium.io/v2", "kind": _KIND, "metadata": {"name": "quarantine"}, "spec": spec}
    return Create(region.name, POLICIES, manifest)
