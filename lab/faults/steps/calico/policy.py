"""Fault steps that edit Calico policies and network sets."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from analysis.core.plan import DATABASE as DATABASE_ROLE
from analysis.core.plan import PolicyPlan
from lab.calico.policy.seed import NAME
from lab.faults.model import Control
from lab.faults.steps.calico.topology import CALICO, EAST, OHIO
from lab.faults.steps.objects import EditObject
from lab.faults.steps.policy import LAST_APPLIED
from lab.topology import LabRegion

POLICIES = f"{CALICO}/globalnetworkpolicies"
POLICY = f"{POLICIES}/{NAME}"
"""The database isolation policy."""

_SETS = f"{CALICO}/globalnetworksets"
DATABASE = 'app == "cockroachdb"'

Rules = list[dict[str, Any]]


def edit_policy(region: LabRegion, **changes: Callable[[Rules], Rules]) -> EditObject:
    """Return a step that edits the policy's rules. The keywords are `ingress` and `egress`."""

    def change(policy: dict[str, Any]) -> dict[str, Any]:
        spec = json.loads(json.dumps(policy["spec"]))
        return {"spec": {direction: edit(spec[direction]) for direction, edit in changes.items()}}

    return EditObject(region.name, POLICY, change)


def replace_in_selectors(old: str, new: str) -> Callable[[Rules], Rules]:
    """Return an edit that replaces a substring in every selector."""

    def edit(rules: Rules) -> Rules:
        for entity in _entity_rules(rules):
            if old in entity.get("selector", ""):
                entity["selector"] = entity["selector"].replace(old, new)
        return rules

    return edit


def _entity_rules(rules: Rules) -> Iterator[dict[str, Any]]:
    for rule in rules:
        yield from (rule[name] for name in ("source", "destination") if name in rule)


def append_rules(*extra: dict[str, Any]) -> Callable[[Rules], Rules]:
    """Return an edit that appends rules."""
    return lambda rules: [*rules, *extra]


def without_dns(protocol: str) -> Callable[[Rules], Rules]:
    """Return an edit that removes the DNS rule for "TCP" or "UDP"."""

    def is_dns_rule(rule: dict[str, Any]) -> bool:
        return bool(rule["protocol"] == protocol and rule["destination"].get("ports") == [53])

    return lambda rules: [rule for rule in rules if not is_dns_rule(rule)]


def global_policy(name: str, **spec: Any) -> dict[str, Any]:
    """Return a GlobalNetworkPolicy manifest."""
    return {
        "apiVersion": "crd.projectcalico.org/v1",
        "kind": "GlobalNetworkPolicy",
        "metadata": {"name": name},
        "spec": spec,
    }


def deny_policy(direction: str, peer_field: str, region: LabRegion, port: int) -> dict[str, Any]:
    """Return a higher-precedence policy that denies a TCP port to or from a region's database pods.

    `peer_field` is "source" for ingress and "destination" for egress.
    """
    peer = {"selector": f'{DATABASE} && geography == "{region.name}"'}
    entities = {peer_field: peer | {"ports": [port]}} if peer_field == "destination" else _from(peer, port)
    rule = {"action": "Deny", "protocol": "TCP", **entities}
    types = [direction.capitalize()]
    return global_policy(
        f"no-{port}-with-{region.name}", order=10, selector=DATABASE, types=types, **{direction: [rule]}
    )


def _from(source: dict[str, Any], port: int) -> dict[str, Any]:
    return {"source": source, "destination": {"ports": [port]}}


def allow_port(protocol: str, port: int) -> tuple[EditObject, EditObject]:
    """Return steps that allow an extra port from the first region's database to the second's."""
    rules = port_rules(protocol, port)
    return edit_policy(OHIO, ingress=rules["ingress"]), edit_policy(EAST, egress=rules["egress"])


def port_rules(protocol: str, port: int) -> dict[str, Callable[[Rules], Rules]]:
    """Return, by direction, the edits that allow an extra port between database pods."""
    ingress = {"action": "Allow", "protocol": protocol, **_from({"selector": DATABASE}, port)}
    egress = {"action": "Allow", "protocol": protocol, "destination": {"selector": DATABASE, "ports": [port]}}
    return {"ingress": append_rules(ingress), "egress": append_rules(egress)}


def misspell_field(policy: dict[str, Any]) -> dict[str, Any]:
    """Return a patch that misspells `serviceAccounts`. The API server prunes the unknown field."""
    spec = json.loads(json.dumps(policy["spec"]))
    spec["ingress"][0]["source"]["serviceAccount"] = {"names": ["cockroachdb"]}
    applied = {key: policy[key] for key in ("apiVersion", "kind")} | {"metadata": {"name": NAME}, "spec": spec}
    return {"metadata": {"annotations": {LAST_APPLIED: json.dumps(applied)}}, "spec": spec}


def is_misspelt(control: Control) -> bool:
    """Confirm that the misspelt policy was applied and the field was pruned."""
    policy = control.get(OHIO.name, POLICY)
    if policy is None or LAST_APPLIED not in (policy["metadata"].get("annotations") or {}):
        return False
    return "serviceAccount" not in policy["spec"]["ingress"][0]["source"]


def revoke_pod_access(role: dict[str, Any]) -> dict[str, Any]:
    """Return a patch that removes `pods` from the rules of a ClusterRole."""
    rules = [rule | {"resources": [name for name in rule["resources"] if name != "pods"]} for rule in role["rules"]]
    return {"rules": rules}


@dataclass(frozen=True)
class CreateNetworkSet:
    """Create a GlobalNetworkSet with the current IP of a remote database pod.

    Attributes:
        region: the region of the network set.
        remote: the region of the pod.
        pod: API path of the pod.
    """

    region: LabRegion
    remote: LabRegion
    pod: str

    @property
    def path(self) -> str:
        """The network set's API path."""
        return f"{_SETS}/{self._name}"

    @property
    def _name(self) -> str:
        return f"database-of-{self.remote.name}"

    def apply(self, control: Control) -> None:
        """Create the network set."""
        labels = (control.plan.policy or PolicyPlan((), ())).labels(DATABASE_ROLE, self.remote.name)
        manifest = {
            "apiVersion": "crd.projectcalico.org/v1",
            "kind": "GlobalNetworkSet",
            "metadata": {"name": self._name, "labels": labels},
            "spec": {"nets": [f"{self._address(control)}/32"]},
        }
        control.create(self.region.name, _SETS, manifest)

    def heal(self, control: Control, saved: None) -> None:
        """Delete the network set."""
        control.delete(self.region.name, self.path)

    def is_stale(self, control: Control) -> bool:
        """Confirm that the pod has a new IP that differs from the one in the set."""
        address, network_set = self._address(control), control.get(self.region.name, self.path)
        return bool(address and network_set and network_set["spec"]["nets"] != [f"{address}/32"])

    def _address(self, control: Control) -> str:
        status = (control.get(self.remote.name, self.pod) or {}).get("status") or {}
        return str(status.get("podIP") or "")
