"""Fault steps that reconfigure BIRD on a node, and conditions on its BGP sessions."""

from dataclasses import dataclass

from meshproof.lab.calico.bird import BIRD_CONFIG, BIRD_SOCKET
from meshproof.lab.faults.model import Confirm, Control, FaultError, RunCommand
from meshproof.lab.faults.steps.node import in_node, node_location, prints, route_exists, run_in_node
from meshproof.lab.topology import LabNode

BIRDCL = ("birdcl", "-s", BIRD_SOCKET)
"""Needs the node's programs; see `in_node`."""


def birdcl(control: Control, node: LabNode, *args: str) -> str:
    """Run a `birdcl` command on a node and return its output."""
    return control.run(node_location(node), in_node(node, *BIRDCL, *args)).out


def session_name(peer: LabNode) -> str:
    """Return Calico's BIRD protocol name for the session to a peer."""
    return f"Node_{str(peer.address).replace('.', '_')}"


def disable_session(node: LabNode, peer: LabNode) -> RunCommand:
    """Return a step that shuts down a node's BGP session. The peer withdraws its routes at once."""
    return run_in_node(node, (*BIRDCL, "disable", session_name(peer)), (*BIRDCL, "enable", session_name(peer)))


def bird_shows(node: LabNode, command: str, text: str) -> Confirm:
    """Confirm that the output of a `show` command contains `text`."""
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

    def apply(self, control: Control) -> str:
        """Edit the file and return its previous content."""
        before = control.run(node_location(self.node), in_node(self.node, "cat", BIRD_CONFIG)).out
        text = before
        for old, new in self.replace:
            if old not in text:
                raise FaultError(f"{node_location(self.node)}: {BIRD_CONFIG} has no {old!r} to replace")
            text = text.replace(old, new)
        self._write(control, f"{text}\n{self.append}\n")
        if self.loaded:
            self._load(control)
        return before

    def heal(self, control: Control, saved: str) -> None:
        """Restore the file and reconfigure BIRD."""
        self._write(control, saved)
        self._load(control)

    def _write(self, control: Control, text: str) -> None:
        control.run(node_location(self.node), in_node(self.node, "tee", BIRD_CONFIG), text=text)

    def _load(self, control: Control) -> None:
        output = birdcl(control, self.node, "configure")
        if "Reconfigur" not in output:
            raise FaultError(f"{node_location(self.node)}: BIRD rejected the configuration: {output}")


def reject_statement(prefix: object) -> str:
    """Return the filter statement that rejects a prefix."""
    return f"if net = {prefix} then reject;"


def rejects_after_restart(node: LabNode, prefix: object) -> Confirm:
    """Confirm that bird.cfg is valid and rejects a prefix that is still in the FIB."""

    def confirm(control: Control) -> bool:
        is_valid = (
            control.run(node_location(node), in_node(node, "bird", "-p", "-c", BIRD_CONFIG), check=False).code == 0
        )
        rejects = reject_statement(prefix) in control.run(node_location(node), in_node(node, "cat", BIRD_CONFIG)).out
        return is_valid and rejects and route_exists(node, prefix)(control)

    return confirm


def session_is_down(node: LabNode, peer: LabNode) -> Confirm:
    """Confirm that a node has no Established BGP session to a peer."""

    def confirm(control: Control) -> bool:
        rows = birdcl(control, node, "show", "protocols").splitlines()
        return not any(row.startswith(f"{session_name(peer)} ") and "Established" in row for row in rows)

    return confirm
