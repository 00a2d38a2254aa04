"""Fault steps that reconfigure or suspend BIRD on a node, and conditions on its BGP sessions."""

from __future__ import annotations

from dataclasses import dataclass

from lab.calico.bird import BIRD_CONFIG, BIRD_SOCKET
from lab.faults.model import Confirm, Control, FaultError
from lab.faults.steps.node import node_location, route_exists
from lab.topology import LabNode

BIRDCL = ("birdcl", "-s", BIRD_SOCKET)


def birdcl(control: Control, node: LabNode, *args: str, check: bool = True) -> str:
    """Run a `birdcl` command on a node and return its output."""
    return control.run(node_location(node), [*BIRDCL, *args], check=check).out


def session_name(peer: LabNode) -> str:
    """Return Calico's BIRD protocol name for the session to a peer."""
    return f"Node_{str(peer.address).replace('.', '_')}"


@dataclass(frozen=True)
class RunBirdcl:
    """Run one `birdcl` command to inject a fault and another to revert it."""

    node: LabNode
    inject: tuple[str, ...]
    revert: tuple[str, ...]

    def apply(self, control: Control) -> None:
        """Run `inject`."""
        birdcl(control, self.node, *self.inject)

    def heal(self, control: Control, saved: None) -> None:
        """Run `revert`, ignoring its exit code."""
        birdcl(control, self.node, *self.revert, check=False)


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
        before = control.run(node_location(self.node), ["cat", BIRD_CONFIG]).out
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
        control.run(node_location(self.node), ["tee", BIRD_CONFIG], text=text)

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
        is_valid = control.run(node_location(node), ["bird", "-p", "-c", BIRD_CONFIG], check=False).code == 0
        rejects = reject_statement(prefix) in control.run(node_location(node), ["cat", BIRD_CONFIG]).out
        return is_valid and rejects and route_exists(node, prefix)(control)

    return confirm


@dataclass(frozen=True)
class SuspendBird:
    """Suspend BIRD on a node without closing its connections."""

    node: LabNode

    def apply(self, control: Control) -> None:
        """Send SIGSTOP."""
        self._send(control, "STOP")

    def heal(self, control: Control, saved: None) -> None:
        """Send SIGCONT."""
        self._send(control, "CONT")

    def _send(self, control: Control, name: str) -> None:
        # The PID is unknown here, so find the process by name in the node's network namespace.
        script = f'for pid in $(ip netns pids {self.node.netns}); do [ "$(cat /proc/$pid/comm)" = bird ] && '
        control.run(node_location(self.node), ["sh", "-c", script + f"kill -{name} $pid; done; true"])


def session_is(node: LabNode, name: str, *, up: bool) -> Confirm:
    """Confirm that a BGP session exists and is, or is not, Established."""

    def confirm(control: Control) -> bool:
        rows = [line for line in birdcl(control, node, "show", "protocols").splitlines() if line.startswith(f"{name} ")]
        return bool(rows) and all(("Established" in row) == up for row in rows)

    return confirm


def session_is_absent(node: LabNode, name: str) -> Confirm:
    """Confirm that BIRD has no protocol of this name."""
    return lambda control: f"{name} " not in birdcl(control, node, "show", "protocols")
