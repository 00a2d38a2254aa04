"""Steps and conditions for the `azure-cilium` profile: restarts, the tunnel map, policies and their rules."""

import json
from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from meshproof.lab.admin import LabAdmin, node_location, wait_for
from meshproof.lab.cilium.datapath import ROUTE_MTU, TUNNEL_DEVICE, TUNNEL_TABLE
from meshproof.lab.cilium.policy.enforcer import TABLE
from meshproof.lab.cilium.policy.seed import CLUSTER_KEY, NAME, NAMESPACE_KEY
from meshproof.lab.kube.objects import is_ready
from meshproof.lab.topology import CILIUM_VNI, LabNode, LabRegion
from tests.trials.faults.model import Confirm, Create, Patch, Step
from tests.trials.faults.steps.database_client import pod_address
from tests.trials.faults.steps.objects import EditObject, all_of
from tests.trials.faults.steps.policy import LAST_APPLIED, region_ruleset, rules_lack, table_has

SYSTEM = "/api/v1/namespaces/kube-system"
CONFIG = f"{SYSTEM}/configmaps/cilium-config"
DEPLOYMENTS = "/apis/apps/v1/namespaces/kube-system/deployments"
CILIUM = "/apis/cilium.io/v2"
CILIUM_NODES = f"{CILIUM}/ciliumnodes"
IDENTITIES = f"{CILIUM}/ciliumidentities"

AGENT = "cilium"
KVSTORE = "clustermesh-apiserver"
RESTART_TIMEOUT = timedelta(seconds=60)

POLICIES = f"{CILIUM}/ciliumclusterwidenetworkpolicies"
POLICY = f"{POLICIES}/{NAME}"
_KIND = "CiliumClusterwideNetworkPolicy"
FROM_DATABASE, FROM_CLIENTS = 0, 1
TO_DNS, TO_DATABASE = 0, 1
"""Rule indexes in the ingress and egress sections of the lab's initial policy."""

Rules = list[dict[str, Any]]
RulesEdit = Callable[[Rules], None]


@dataclass(frozen=True)
class WithRestart:
    """Apply a step, then restart pods in kube-system so that it takes effect.

    Attributes:
        app: the `k8s-app` label of the pods.
        node: restart only the pods on this node; None for all nodes.
    """

    change: Step
    region: str
    app: str = AGENT
    node: LabNode | None = None

    def apply(self, admin: LabAdmin) -> Any:
        """Apply the wrapped step, restart the pods of `app`, and return the step's saved state once they are Ready."""
        saved = self.change.apply(admin)
        self._restart(admin)
        return saved

    def heal(self, admin: LabAdmin, saved: Any) -> None:
        """Revert the wrapped step, restart the pods of `app`, and wait until they are Ready."""
        self.change.heal(admin, saved)
        self._restart(admin)

    def _restart(self, admin: LabAdmin) -> None:
        before = self._pods(admin)
        for name, _ in before.values():
            admin.delete(self.region, f"{SYSTEM}/pods/{name}")

        def restarted() -> bool:
            current = self._pods(admin)
            return (
                len(current) == len(before)
                and not current.keys() & before.keys()
                and all(ready for _, ready in current.values())
            )

        wait_for(restarted, RESTART_TIMEOUT, f"the pods of {self.app} in {self.region} to restart")

    def _pods(self, admin: LabAdmin) -> dict[str, tuple[str, bool]]:
        """Return (name, whether it is Ready) of each pod that this step restarts, by pod UID."""
        pods = (admin.get(self.region, f"{SYSTEM}/pods?labelSelector=k8s-app={self.app}") or {})["items"]
        return {
            pod["metadata"]["uid"]: (pod["metadata"]["name"], is_ready(pod))
            for pod in pods
            if self.node is None or pod["spec"].get("nodeName") == self.node.name
        }


def kvstores_run_on(region: LabRegion, nodes: list[str]) -> Confirm:
    """Return a condition that the region's clustermesh-apiserver pods are Ready, and on exactly these nodes."""

    def confirm(admin: LabAdmin) -> bool:
        pods = (admin.get(region.name, f"{SYSTEM}/pods?labelSelector=k8s-app={KVSTORE}") or {})["items"]
        return all(map(is_ready, pods)) and [pod["spec"].get("nodeName") for pod in pods] == nodes

    return confirm


def reconfigure_agents(region: LabRegion, setting: str, value: object) -> WithRestart:
    """Return a step that changes cilium-config and restarts the agents, which read it only at start-up."""
    return WithRestart(Patch(region.name, CONFIG, {"data": {setting: str(value)}}), region.name)


@dataclass(frozen=True)
class CleanUpIdentities:
    """On healing, delete the CiliumIdentities that misconfigured agents created.

    In a real cluster, cilium-operator garbage-collects unused identities after 15 minutes.
    """

    region: str

    def apply(self, admin: LabAdmin) -> frozenset[str]:
        """Change nothing, and return the names of the existing CiliumIdentities, which `heal` keeps."""
        return self._names(admin)

    def heal(self, admin: LabAdmin, saved: frozenset[str]) -> None:
        """Delete the identities created since `apply`."""
        for name in sorted(self._names(admin) - saved):
            admin.delete(self.region, f"{IDENTITIES}/{name}")

    def _names(self, admin: LabAdmin) -> frozenset[str]:
        identities = (admin.get(self.region, IDENTITIES) or {}).get("items", ())
        return frozenset(identity["metadata"]["name"] for identity in identities)


@dataclass(frozen=True)
class SetTunnelMapEntry:
    """Replace or delete an entry in the routing table that simulates a node's tunnel map.

    Attributes:
        prefix: the pod CIDR of the entry.
        route: the `ip route` arguments after the prefix; None deletes the entry.
    """

    node: LabNode
    prefix: object
    route: str | None

    def apply(self, admin: LabAdmin) -> str:
        """Change the entry and return the previous route."""
        show = ["ip", "route", "show", "table", str(TUNNEL_TABLE), "exact", str(self.prefix)]
        before = admin.run(node_location(self.node), show).out.strip()
        if self.route is None:
            self._route(admin, "del", str(self.prefix))
        else:
            self._route(admin, "replace", f"{self.prefix} {self.route}")
        return before

    def heal(self, admin: LabAdmin, saved: str) -> None:
        """Restore the route."""
        self._route(admin, "replace", saved)

    def _route(self, admin: LabAdmin, verb: str, args: str) -> None:
        admin.run(node_location(self.node), ["ip", "route", verb, *args.split(), "table", str(TUNNEL_TABLE)])


def tunnel_map_has(node: LabNode, prefix: object, text: str | None) -> Confirm:
    """Return a condition that the tunnel map entry for a prefix contains `text`, or is absent if `text` is None."""
    show = ["ip", "route", "show", "table", str(TUNNEL_TABLE), "exact", str(prefix)]

    def confirm(admin: LabAdmin) -> bool:
        output = admin.run(node_location(node), show).out
        return not output.strip() if text is None else text in output

    return confirm


def tunnel_route(node: LabNode, target: LabNode) -> str:
    """Return the `ip route` arguments of a tunnel map entry from `node` to `target`."""
    return (
        f"encap ip id {CILIUM_VNI} dst {target.address} via {target.address} dev {TUNNEL_DEVICE} onlink "
        f"src {node.tunnel_address} mtu {ROUTE_MTU}"
    )


def edit_policy(region: LabRegion, **changes: RulesEdit) -> EditObject:
    """Return a step that edits the rules of the database's Cilium policy.

    The keyword arguments `ingress` and `egress` are functions that change that list of rules in place.
    """

    def change(policy: dict[str, Any]) -> dict[str, Any]:
        spec = deepcopy(policy["spec"])
        for section, edit in changes.items():
            edit(spec[section])
        return {"spec": spec}

    return EditObject(region.name, POLICY, change)


def _peer(rules: Rules, index: int) -> dict[str, Any]:
    """Return the only `fromEndpoints` or `toEndpoints` selector of the Cilium policy rule at `index`."""
    (peer,) = rules[index].get("fromEndpoints") or rules[index]["toEndpoints"]
    selector: dict[str, Any] = peer
    return selector


def _ports(rules: Rules, index: int) -> list[dict[str, Any]]:
    ports: list[dict[str, Any]] = rules[index]["toPorts"][0]["ports"]
    return ports


def with_port(index: int, port: str) -> RulesEdit:
    """Return an edit that adds a TCP port to the Cilium policy rule at `index`."""
    return lambda rules: _ports(rules, index).append({"port": port, "protocol": "TCP"})


def without_port(index: int, port: int) -> RulesEdit:
    """Return an edit that removes a port from the Cilium policy rule at `index`."""

    def change(rules: Rules) -> None:
        rules[index]["toPorts"][0]["ports"] = [row for row in _ports(rules, index) if row["port"] != str(port)]

    return change


def with_any_protocol(index: int) -> RulesEdit:
    """Return an edit that sets the protocol of all ports of the Cilium policy rule at `index` to ANY."""

    def change(rules: Rules) -> None:
        for row in _ports(rules, index):
            row["protocol"] = "ANY"

    return change


def without_rule(index: int) -> RulesEdit:
    """Return an edit that deletes the Cilium policy rule at `index`."""

    def change(rules: Rules) -> None:
        del rules[index]

    return change


def without_pod_labels(index: int) -> RulesEdit:
    """Return an edit that makes the Cilium policy rule at `index` select peers by cluster and namespace only."""

    def change(rules: Rules) -> None:
        peer = _peer(rules, index)
        peer.pop("matchLabels")
        peer["matchExpressions"] = [row for row in peer["matchExpressions"] if ":" in row["key"] or "." in row["key"]]

    return change


def excluding(index: int, key: str, *values: str) -> RulesEdit:
    """Return an edit that adds "`key` NotIn `values`" to the peer selector of the Cilium policy rule at `index`."""
    return lambda rules: _peer(rules, index)["matchExpressions"].append(
        {"key": key, "operator": "NotIn", "values": list(values)}
    )


def including(index: int, key: str, value: str) -> RulesEdit:
    """Return an edit that adds `value` to the In expression for `key` in the peer selector of the rule at `index`."""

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
    """Append a Cilium policy rule for a metrics scraper: a copy of the clients' ingress rule with a misspelt label."""
    rule = deepcopy(rules[FROM_CLIENTS])
    _peer([rule], 0)["matchLabels"]["app"] = "prometeus"
    rules.append(rule)


def misspell_field(policy: dict[str, Any]) -> dict[str, Any]:
    """Return a patch that misspells `fromEndpoints` in a Cilium policy, as `kubectl apply --validate=false` allows.

    The API server prunes the unknown field, so the misspelling remains only in the last-applied annotation.
    """
    spec = deepcopy(policy["spec"])
    spec["ingress"][FROM_CLIENTS]["fromEndpoint"] = spec["ingress"][FROM_CLIENTS].pop("fromEndpoints")
    applied = {"apiVersion": "cilium.io/v2", "kind": _KIND, "metadata": {"name": NAME}, "spec": spec}
    return {"metadata": {"annotations": {LAST_APPLIED: json.dumps(applied)}}, "spec": spec}


def ruleset_has(region: LabRegion, text: str, *, present: bool = True) -> Confirm:
    """Return a condition that the nftables policy rules of a region contain `text`, or lack it if not `present`."""
    return table_has(region, TABLE, text, present=present)


def ruleset_lacks(region: LabRegion, text: str) -> Confirm:
    """Return a condition that a region's nodes enforce policy and that no rule contains `text`."""
    return all_of(ruleset_has(region, "chain ingress-"), ruleset_has(region, text, present=False))


def policy_lacks(region: LabRegion, section: str = "", text: str = "") -> Confirm:
    """Return a condition that no nftables rule compiled from the database's Cilium policy contains `text`.

    `section` limits the search to one of the policy's rule lists, such as "ingress"; "" means all. With an empty
    `text`, the condition is that there is no such nftables rule at all.
    """
    return rules_lack(region, TABLE, f"ccnp/{NAME}/{section}", text)


def ruleset_is_empty(region: LabRegion) -> Confirm:
    """Return a condition that a region's nodes have no policy rules."""
    return ruleset_has(region, "chain ", present=False)


def rule_comment(section: str, index: int) -> str:
    """Return the nftables comment of rule `index` in a `section`, such as "ingress", of the database's policy."""
    return f'"ccnp/{NAME}/{section}/{index}"'


def rule_has(region: LabRegion, section: str, index: int, text: str, *, present: bool = True) -> Confirm:
    """Return a condition that a rule of the database's Cilium policy is loaded into nftables and contains `text`.

    The rule is number `index` in `section`, such as "ingress". If `present` is False, it must be loaded without `text`.
    """
    mark = rule_comment(section, index)

    def confirm(admin: LabAdmin) -> bool:
        lines = [line for line in region_ruleset(admin, region, TABLE).splitlines() if mark in line]
        return bool(lines) and any(text in line for line in lines) is present

    return confirm


def peer_is_unknown(region: LabRegion, remote: LabRegion) -> Confirm:
    """Return a condition that a region's policy rules lack the IP of the remote region's first database pod."""

    def confirm(admin: LabAdmin) -> bool:
        address = pod_address(admin, remote.name)
        ruleset = region_ruleset(admin, region, TABLE)
        return bool(address) and "chain ingress-" in ruleset and f"{address}," not in ruleset.replace(" }", ",")

    return confirm


def deny_port(region: LabRegion, selector: dict[str, Any], denied: LabRegion, port: int, **sections: Any) -> Create:
    """Return a step that creates a Cilium policy in `region` to deny a TCP port to all pods of the region `denied`.

    The policy applies to ingress of the pods that `selector` matches. `sections` are further fields of its spec.
    """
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
