"""Fault steps that tamper with a node's policy enforcement rules, and conditions on those rules."""

import json
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from meshproof.analysis.formation.members import database_of
from meshproof.lab.admin import LabAdmin, node_location
from meshproof.lab.topology import LabNode, LabRegion
from tests.trials.faults.model import Confirm, Step
from tests.trials.faults.steps.database_client import pod_path
from tests.trials.faults.steps.node import python, start_process, stop_process

LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"


def node_ruleset(admin: LabAdmin, node: LabNode, table: str) -> str:
    """Return the listing of an nftables table ("FAMILY NAME") on a node, or "" if it is absent."""
    return admin.run(node_location(node), ["nft", "list", "table", *table.split()], check=False).out


def region_ruleset(admin: LabAdmin, region: LabRegion, table: str) -> str:
    """Return the concatenated listings of an nftables table ("FAMILY NAME") from all nodes of a region.

    All nodes are read because a check may have moved a pod to another node.
    """
    return "".join(node_ruleset(admin, node, table) for node in region.nodes)


def table_has(region: LabRegion, table: str, text: str, *, present: bool = True) -> Confirm:
    """Return a condition that an nftables table contains `text` on some node of a region; on none if not `present`."""
    return lambda admin: (text in region_ruleset(admin, region, table)) is present


def rules_lack(region: LabRegion, table: str, comment: str, text: str = "") -> Confirm:
    """Return a condition that, in a region's nftables `table`, no rule of a given policy contains `text`.

    The policy's rules are those whose comment starts with `comment`. In a lab with other teams' workloads, the table
    also has their policies' rules. With an empty `text`, the condition is that the policy has no rules.
    """

    def confirm(admin: LabAdmin) -> bool:
        lines = region_ruleset(admin, region, table).splitlines()
        return not any(f'"{comment}' in line and text in line for line in lines)

    return confirm


def is_not_ready(path: str, region: LabRegion) -> Confirm:
    """Return a condition that a pod exists and is not Ready."""

    def confirm(admin: LabAdmin) -> bool:
        status = (admin.get(region.name, path) or {}).get("status") or {}
        conditions: Iterable[dict[str, str]] = status.get("conditions") or ()
        return any(condition["type"] == "Ready" and condition["status"] == "False" for condition in conditions)

    return confirm


@dataclass(frozen=True)
class TamperWithTable:
    """Run a script that alters an nftables table whenever the CNI agent writes it.

    Attributes:
        program: Python source code. Its arguments are the table's family and name.
    """

    node: LabNode
    table: str
    program: str

    def apply(self, admin: LabAdmin) -> tuple[str, str]:
        """Start `program` on the node, and return its PID and the nftables table's previous listing."""
        rules = node_ruleset(admin, self.node, self.table)
        return start_process(admin, node_location(self.node), python(self.program, *self.table.split())), rules

    def heal(self, admin: LabAdmin, saved: tuple[str, str]) -> None:
        """Stop `program` and restore the nftables table, which the CNI agent does not resync."""
        pid, rules = saved
        stop_process(admin, pid)
        script = f"table {self.table}\ndelete table {self.table}\n{rules}"
        admin.run(node_location(self.node), ["nft", "-f", "-"], text=script)


FLUSH_SCRIPT = """
# A script that reloads a firewall.
import subprocess, sys
table = sys.argv[1:]
events = subprocess.Popen(["nft", "monitor", "new", "tables"], stdout=subprocess.PIPE, text=True)
subprocess.run(["nft", "delete", "table", *table], stderr=subprocess.DEVNULL)
for event in events.stdout:
    if event.split()[2:4] == table:
        subprocess.run(["nft", "delete", "table", *table], stderr=subprocess.DEVNULL)
"""
"""Deletes the table whenever it is created."""

FREEZE_SCRIPT = """
import subprocess, sys
table = sys.argv[1:]
def list_table():
    return subprocess.run(["nft", "-s", "list", "table", *table], capture_output=True, text=True).stdout
snapshot = list_table()
events = subprocess.Popen(["nft", "monitor", "new"], stdout=subprocess.PIPE, text=True)
for event in events.stdout:
    if " ".join(table) in event and list_table() != snapshot:
        name = "table " + " ".join(table)
        subprocess.run(["nft", "-f", "-"], input=name + "\\ndelete " + name + "\\n" + snapshot, text=True)
"""
"""Restores the initial table whenever it changes."""

PLANTED_RULE = "inserted by a script"
"""The comment of the rule that `insert_rule_script` inserts."""


def insert_rule_script(chain: str, rule: str) -> str:
    """Return a Python script for `TamperWithTable` that keeps an nftables rule at the top of a chain."""
    return f"""
import subprocess, sys
table = sys.argv[1:]
def insert_rule():
    listing = subprocess.run(["nft", "list", "chain", *table, "{chain}"], capture_output=True, text=True)
    if listing.returncode == 0 and "{PLANTED_RULE}" not in listing.stdout:
        subprocess.run(["nft", "insert", "rule", *table, "{chain}", '{rule} comment "{PLANTED_RULE}"'])
events = subprocess.Popen(["nft", "monitor", "new", "tables"], stdout=subprocess.PIPE, text=True)
insert_rule()
for event in events.stdout:
    if event.split()[2:4] == table:
        insert_rule()
"""


@dataclass(frozen=True)
class PodInterface:
    """Where a pod is attached: its node, the node's end of its veth pair with that end's MTU, and its address."""

    node: LabNode
    device: str
    mtu: int
    address: str


@dataclass(frozen=True)
class OnDatabasePod:
    """A fault step that builds and applies another step, given the node, veth and IP of a region's database pod.

    The region's first database pod is used.
    """

    region: LabRegion
    step: Callable[[PodInterface], Step]

    def apply(self, admin: LabAdmin) -> tuple[Step, Any]:
        """Build the step for the database pod's node, veth and IP, apply it, and return it with its saved state."""
        pod = admin.get(self.region.name, pod_path(database_of(admin.plan), self.region.name)) or {}
        node = next(node for node in self.region.nodes if node.name == pod["spec"]["nodeName"])
        location, address = node_location(node), pod["status"]["podIP"]
        device = json.loads(admin.run(location, ["ip", "-j", "route", "get", address]).out)[0]["dev"]
        mtu = json.loads(admin.run(location, ["ip", "-j", "link", "show", device]).out)[0]["mtu"]
        step = self.step(PodInterface(node, device, mtu, address))
        return step, step.apply(admin)

    def heal(self, admin: LabAdmin, saved: tuple[Step, Any]) -> None:
        """Revert the step that `apply` built for the database pod."""
        saved[0].heal(admin, saved[1])
