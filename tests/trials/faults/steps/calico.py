"""Steps and conditions for the `aws-calico` profile: BIRD and its BGP sessions, policies and network sets."""

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from meshproof.analysis.parsers.bird import parse_clock
from meshproof.analysis.routing.stability import STARTUP
from meshproof.lab.admin import FaultError, LabAdmin, in_node, node_location, wait_for
from meshproof.lab.calico.bird import BIRD_CONFIG, BIRD_SOCKET
from meshproof.lab.calico.policy.seed import NAME
from meshproof.lab.calico.resources import cluster_object
from meshproof.lab.topology import LabNode, LabRegion
from meshproof.model.plan import DATABASE as DATABASE_ROLE
from meshproof.model.plan import PolicyPlan
from tests.trials.faults.model import Confirm, Create, RunCommand
from tests.trials.faults.steps.database_client import pod_address
from tests.trials.faults.steps.node import RunProcess, prints, route_exists, run_in_node
from tests.trials.faults.steps.objects import EditObject
from tests.trials.faults.steps.policy import LAST_APPLIED

CALICO = "/apis/crd.projectcalico.org/v1"
BGP_CONFIGURATION = f"{CALICO}/bgpconfigurations/default"
FELIX_CONFIGURATION = f"{CALICO}/felixconfigurations/default"
LOCAL_POOL = f"{CALICO}/ippools/default-ipv4-ippool"

BIRDCL = ("birdcl", "-s", BIRD_SOCKET)
"""The `birdcl` command line. It needs the node's programs; see `in_node`."""

POLICIES = f"{CALICO}/globalnetworkpolicies"
POLICY = f"{POLICIES}/{NAME}"
"""The database isolation policy."""

_SETS, _SET = f"{CALICO}/globalnetworksets", "remote-database"
DATABASE = 'app == "cockroachdb"'

Rules = list[dict[str, Any]]


def birdcl(admin: LabAdmin, node: LabNode, *args: str) -> str:
    """Run a `birdcl` command on a node and return its output."""
    return admin.run(node_location(node), in_node(node, *BIRDCL, *args)).out


def session_name(peer: LabNode) -> str:
    """Return Calico's BIRD protocol name for the session to a peer."""
    return f"Node_{str(peer.address).replace('.', '_')}"


def disable_session(node: LabNode, peer: LabNode) -> RunCommand:
    """Return a step that shuts down a node's BGP session. The peer withdraws its routes at once."""
    return run_in_node(node, (*BIRDCL, "disable", session_name(peer)), (*BIRDCL, "enable", session_name(peer)))


def restart_sessions(one: LabRegion, other: LabRegion) -> tuple[RunCommand, ...]:
    """Return steps that restart the BGP session between two regions' route reflectors, on both apply and heal."""
    ends = (one.nodes[0], other.nodes[0]), (other.nodes[0], one.nodes[0])
    restarts = ((node, (*BIRDCL, "restart", session_name(peer))) for node, peer in ends)
    return tuple(run_in_node(node, restart, restart) for node, restart in restarts)


def restart_session_every(node: LabNode, peer: LabNode, *, seconds: int) -> RunProcess:
    """Return a step that restarts a node's BGP session now, and then periodically."""
    restart = in_node(node, *BIRDCL, "restart", session_name(peer))
    loop = ("sh", "-c", f'while :; do "$@"; sleep {seconds}; done', "sh", *restart)
    return RunProcess(node_location(node), lambda _admin: loop)


@dataclass(frozen=True)
class AwaitBirdUptime:
    """A fault step that waits until a node's BIRD is past its start-up period, in which session flaps are tolerated."""

    node: LabNode

    def apply(self, admin: LabAdmin) -> None:
        """Wait until BIRD's uptime exceeds its start-up period of `STARTUP` seconds."""
        uptime = timedelta(seconds=STARTUP + 5)

        def has_settled() -> bool:
            clock = parse_clock(birdcl(admin, self.node, "show", "status"))
            return clock is not None and clock.now - clock.started > uptime

        wait_for(has_settled, 2 * uptime, f"BIRD on {self.node.name} to have run for {uptime}")

    def heal(self, admin: LabAdmin, saved: None) -> None:
        """Do nothing."""


def bird_shows(node: LabNode, command: str, text: str) -> Confirm:
    """Return a condition that the output of `birdcl show COMMAND` on a node contains `text`."""
    return prints(node_location(node), in_node(node, *BIRDCL, "show", *command.split()), text)


@dataclass(frozen=True)
class EditBirdConfig:
    """Edit a node's bird.cfg directly.

    Attributes:
        append: lines to add at the end.
        replace: (old, new) substitutions. Each old text must occur at least once.
        loaded: whether to reconfigure BIRD now. Otherwise the edit takes effect at its next start.
    """

    node: LabNode
    append: str = ""
    replace: tuple[tuple[str, str], ...] = ()
    loaded: bool = True

    def apply(self, admin: LabAdmin) -> str:
        """Edit the node's bird.cfg, reload BIRD if `loaded`, and return the previous content. Raises FaultError."""
        before = admin.run(node_location(self.node), in_node(self.node, "cat", BIRD_CONFIG)).out
        text = before
        for old, new in self.replace:
            if old not in text:
                raise FaultError(f"{node_location(self.node)}: {BIRD_CONFIG} has no {old!r} to replace")
            text = text.replace(old, new)
        self._write(admin, f"{text}\n{self.append}\n")
        if self.loaded:
            self._load(admin)
        return before

    def heal(self, admin: LabAdmin, saved: str) -> None:
        """Restore the node's bird.cfg and reconfigure BIRD."""
        self._write(admin, saved)
        self._load(admin)

    def _write(self, admin: LabAdmin, text: str) -> None:
        admin.run(node_location(self.node), in_node(self.node, "tee", BIRD_CONFIG), text=text)

    def _load(self, admin: LabAdmin) -> None:
        output = birdcl(admin, self.node, "configure")
        if "Reconfigur" not in output:
            raise FaultError(f"{node_location(self.node)}: BIRD rejected the configuration: {output}")


def reject_statement(prefix: object) -> str:
    """Return the BIRD filter statement that rejects the route to a prefix."""
    return f"if net = {prefix} then reject;"


def rejects_after_restart(node: LabNode, prefix: object) -> Confirm:
    """Return a condition that a node still has a route to `prefix`, but its valid bird.cfg rejects that route.

    The route would thus be lost when BIRD restarts.
    """

    def confirm(admin: LabAdmin) -> bool:
        is_valid = admin.run(node_location(node), in_node(node, "bird", "-p", "-c", BIRD_CONFIG), check=False).code == 0
        rejects = reject_statement(prefix) in admin.run(node_location(node), in_node(node, "cat", BIRD_CONFIG)).out
        return is_valid and rejects and route_exists(node, prefix)(admin)

    return confirm


def session_is_down(node: LabNode, peer: LabNode) -> Confirm:
    """Return a condition that a node has no Established BGP session to a peer."""

    def confirm(admin: LabAdmin) -> bool:
        rows = birdcl(admin, node, "show", "protocols").splitlines()
        return not any(row.startswith(f"{session_name(peer)} ") and "Established" in row for row in rows)

    return confirm


def edit_policy(region: LabRegion, **changes: Callable[[Rules], Rules]) -> EditObject:
    """Return a step that edits the rules of the database's Calico policy.

    The keyword arguments `ingress` and `egress` are functions that map that list of rules to a new one.
    """

    def change(policy: dict[str, Any]) -> dict[str, Any]:
        spec = json.loads(json.dumps(policy["spec"]))
        return {"spec": {direction: edit(spec[direction]) for direction, edit in changes.items()}}

    return EditObject(region.name, POLICY, change)


def replace_in_selectors(old: str, new: str) -> Callable[[Rules], Rules]:
    """Return a function that replaces a substring in the source and destination selectors of Calico policy rules."""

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
    """Return a function that appends `extra` to a list of Calico policy rules."""
    return lambda rules: [*rules, *extra]


def without_dns(protocol: str) -> Callable[[Rules], Rules]:
    """Return a function that removes the DNS rule for "TCP" or "UDP" from a list of Calico policy rules."""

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
    """Return functions that append a Calico rule to allow a port between database pods, by "ingress" and "egress"."""
    ingress = {"action": "Allow", "protocol": protocol, **_from({"selector": DATABASE}, port)}
    egress = {"action": "Allow", "protocol": protocol, "destination": {"selector": DATABASE, "ports": [port]}}
    return {"ingress": append_rules(ingress), "egress": append_rules(egress)}


def misspell_field(policy: dict[str, Any]) -> dict[str, Any]:
    """Return a patch that adds a misspelt `serviceAccounts` field to a Calico policy; the API server prunes it."""
    spec = json.loads(json.dumps(policy["spec"]))
    spec["ingress"][0]["source"]["serviceAccount"] = {"names": ["cockroachdb"]}
    applied = {key: policy[key] for key in ("apiVersion", "kind")} | {"metadata": {"name": NAME}, "spec": spec}
    return {"metadata": {"annotations": {LAST_APPLIED: json.dumps(applied)}}, "spec": spec}


def field_is_pruned(region: LabRegion) -> Confirm:
    """Return a condition that the region's database policy lacks the misspelt field that `misspell_field` adds."""
    return lambda admin: "serviceAccount" not in (admin.get(region.name, POLICY) or {})["spec"]["ingress"][0]["source"]


def revoke_pod_access(role: dict[str, Any]) -> dict[str, Any]:
    """Return a patch that removes `pods` from the rules of a ClusterRole."""
    rules = [rule | {"resources": [name for name in rule["resources"] if name != "pods"]} for rule in role["rules"]]
    return {"rules": rules}


@dataclass(frozen=True)
class CreateNetworkSet:
    """Create a GlobalNetworkSet in `region` with the current IP of the first database pod of `remote`."""

    region: str
    remote: str

    def apply(self, admin: LabAdmin) -> None:
        """Create the network set."""
        manifest = cluster_object("GlobalNetworkSet", _SET, {"nets": [f"{pod_address(admin, self.remote)}/32"]})
        manifest["metadata"]["labels"] = (admin.plan.policy or PolicyPlan()).labels(DATABASE_ROLE, self.remote)
        admin.create(self.region, _SETS, manifest)

    def heal(self, admin: LabAdmin, saved: None) -> None:
        """Delete the network set."""
        admin.delete(self.region, f"{_SETS}/{_SET}")

    def is_stale(self, admin: LabAdmin) -> bool:
        """Return whether the first database pod of `remote` now has an IP other than the one in the network set."""
        address, network_set = pod_address(admin, self.remote), admin.get(self.region, f"{_SETS}/{_SET}")
        return bool(address and network_set and network_set["spec"]["nets"] != [f"{address}/32"])
