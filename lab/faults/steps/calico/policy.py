"""Fault steps that edit Calico policies and network sets."""

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from meshproof.lab.calico.policy.seed import NAME
from meshproof.lab.calico.resources import cluster_object
from meshproof.lab.faults.model import Confirm, Control, Create
from meshproof.lab.faults.steps.calico import CALICO
from meshproof.lab.faults.steps.database_client import pod_address
from meshproof.lab.faults.steps.objects import EditObject
from meshproof.lab.faults.steps.policy import LAST_APPLIED
from meshproof.lab.topology import LabRegion
from meshproof.model.plan import DATABASE as DATABASE_ROLE
from meshproof.model.plan import PolicyPlan

POLICIES = f"{CALICO}/globalnetworkpolicies"
POLICY = f"{POLICIES}/{NAME}"
"""The database isolation policy."""

_SETS, _SET = f"{CALICO}/globalnetworksets", "remote-database"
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


def create_policy(region: LabRegion, name: str, **spec: Any) -> Create:
    """Return a step that creates a GlobalNetworkPolicy."""
    return Create(region.name, POLICIES, cluster_object("GlobalNetworkPolicy", name, spec))


def deny_port(region: LabRegion, direction: str, remote: LabRegion, port: int) -> Create:
    """Return a step that denies a TCP port from ("ingress") or to ("egress") a remote region's database pods."""
    peer = {"selector": f'{DATABASE} && geography == "{remote.name}"'}
    entities = {"destination": peer | {"ports": [port]}} if direction == "egress" else _from(peer, port)
    rules = {direction: [{"action": "Deny", "protocol": "TCP", **entities}], "types": [direction.capitalize()]}
    return create_policy(region, f"no-{port}-with-{remote.name}", order=10, selector=DATABASE, **rules)


def _from(source: dict[str, Any], port: int) -> dict[str, Any]:
    return {"source": source, "destination": {"ports": [port]}}


def allow_port(source: LabRegion, target: LabRegion, protocol: str, port: int) -> tuple[EditObject, EditObject]:
    """Return steps that allow an extra port from one region's database to another's."""
    rules = port_rules(protocol, port)
    return edit_policy(target, ingress=rules["ingress"]), edit_policy(source, egress=rules["egress"])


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


def field_is_pruned(region: LabRegion) -> Confirm:
    """Confirm that the API server has pruned the field of `misspell_field`."""
    return lambda control: (
        "serviceAccount" not in (control.get(region.name, POLICY) or {})["spec"]["ingress"][0]["source"]
    )


def revoke_pod_access(role: dict[str, Any]) -> dict[str, Any]:
    """Return a patch that removes `pods` from the rules of a ClusterRole."""
    rules = [rule | {"resources": [name for name in rule["resources"] if name != "pods"]} for rule in role["rules"]]
    return {"rules": rules}


@dataclass(frozen=True)
class CreateNetworkSet:
    """Create a GlobalNetworkSet in `region` with the current IP of the first database pod of `remote`."""

    region: str
    remote: str

    def apply(self, control: Control) -> None:
        """Create the network set."""
        manifest = cluster_object("GlobalNetworkSet", _SET, {"nets": [f"{pod_address(control, self.remote)}/32"]})
        manifest["metadata"]["labels"] = (control.plan.policy or PolicyPlan()).labels(DATABASE_ROLE, self.remote)
        control.create(self.region, _SETS, manifest)

    def heal(self, control: Control, saved: None) -> None:
        """Delete the network set."""
        control.delete(self.region, f"{_SETS}/{_SET}")

    def is_stale(self, control: Control) -> bool:
        """Confirm that the pod has a new IP that differs from the one in the set."""
        address, network_set = pod_address(control, self.remote), control.get(self.region, f"{_SETS}/{_SET}")
        return bool(address and network_set and network_set["spec"]["nets"] != [f"{address}/32"])
