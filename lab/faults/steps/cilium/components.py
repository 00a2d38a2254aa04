"""Fault steps that restart Cilium's pods or alter its tunnel map."""

from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from meshproof.lab.cilium.datapath import ROUTE_MTU, TUNNEL_DEVICE, TUNNEL_TABLE
from meshproof.lab.faults.control import wait_for
from meshproof.lab.faults.model import Confirm, Control, Patch, Step
from meshproof.lab.faults.steps.cilium import CONFIG, IDENTITIES, SYSTEM
from meshproof.lab.faults.steps.node import node_location
from meshproof.lab.kube.objects import is_ready
from meshproof.lab.topology import CILIUM_VNI, LabNode, LabRegion

AGENT = "cilium"
KVSTORE = "clustermesh-apiserver"
RESTART_TIMEOUT = timedelta(seconds=60)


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

    def apply(self, control: Control) -> Any:
        """Apply the step and restart the pods."""
        saved = self.change.apply(control)
        self._restart(control)
        return saved

    def heal(self, control: Control, saved: Any) -> None:
        """Revert the step and restart the pods."""
        self.change.heal(control, saved)
        self._restart(control)

    def _restart(self, control: Control) -> None:
        before = self._pods(control)
        for name, _ in before.values():
            control.delete(self.region, f"{SYSTEM}/pods/{name}")

        def restarted() -> bool:
            current = self._pods(control)
            return (
                len(current) == len(before)
                and not current.keys() & before.keys()
                and all(ready for _, ready in current.values())
            )

        wait_for(restarted, RESTART_TIMEOUT, f"the pods of {self.app} in {self.region} to restart")

    def _pods(self, control: Control) -> dict[str, tuple[str, bool]]:
        """Return (name, ready) by pod UID."""
        pods = (control.get(self.region, f"{SYSTEM}/pods?labelSelector=k8s-app={self.app}") or {})["items"]
        return {
            pod["metadata"]["uid"]: (pod["metadata"]["name"], is_ready(pod))
            for pod in pods
            if self.node is None or pod["spec"].get("nodeName") == self.node.name
        }


def kvstores_run_on(region: LabRegion, nodes: list[str]) -> Confirm:
    """Confirm that the region's clustermesh-apiserver pods are Ready, and on exactly these nodes."""

    def confirm(control: Control) -> bool:
        pods = (control.get(region.name, f"{SYSTEM}/pods?labelSelector=k8s-app={KVSTORE}") or {})["items"]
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

    def apply(self, control: Control) -> frozenset[str]:
        """Return the names of the existing identities."""
        return self._names(control)

    def heal(self, control: Control, saved: frozenset[str]) -> None:
        """Delete the identities created since `apply`."""
        for name in sorted(self._names(control) - saved):
            control.delete(self.region, f"{IDENTITIES}/{name}")

    def _names(self, control: Control) -> frozenset[str]:
        identities = (control.get(self.region, IDENTITIES) or {}).get("items", ())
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

    def apply(self, control: Control) -> str:
        """Change the entry and return the previous route."""
        show = ["ip", "route", "show", "table", str(TUNNEL_TABLE), "exact", str(self.prefix)]
        before = control.run(node_location(self.node), show).out.strip()
        if self.route is None:
            self._route(control, "del", str(self.prefix))
        else:
            self._route(control, "replace", f"{self.prefix} {self.route}")
        return before

    def heal(self, control: Control, saved: str) -> None:
        """Restore the route."""
        self._route(control, "replace", saved)

    def _route(self, control: Control, verb: str, args: str) -> None:
        control.run(node_location(self.node), ["ip", "route", verb, *args.split(), "table", str(TUNNEL_TABLE)])


def tunnel_map_has(node: LabNode, prefix: object, text: str | None) -> Confirm:
    """Confirm that the tunnel map entry for a prefix contains `text`, or is absent if `text` is None."""
    show = ["ip", "route", "show", "table", str(TUNNEL_TABLE), "exact", str(prefix)]

    def confirm(control: Control) -> bool:
        output = control.run(node_location(node), show).out
        return not output.strip() if text is None else text in output

    return confirm


def tunnel_route(node: LabNode, target: LabNode) -> str:
    """Return the `ip route` arguments of a tunnel map entry from `node` to `target`."""
    return (
        f"encap ip id {CILIUM_VNI} dst {target.address} via {target.address} dev {TUNNEL_DEVICE} onlink "
        f"src {node.tunnel_address} mtu {ROUTE_MTU}"
    )
