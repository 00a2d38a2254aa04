"""Services that span clusters: their endpoints in other clusters, as each node was last told of them.

Who tells is Cilium's agent. It may restart or go away: the node goes on with what it was told, as a kernel does.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from ipaddress import IPv4Address

from lab.kube.client import KubeObject


@dataclass(frozen=True, order=True)
class FarEndpoint:
    """An endpoint in another cluster, behind one port of the service that has that name in all of them.

    Attributes:
        port_name: "" where the port has none.
        protocol: "TCP" or "UDP".
    """

    namespace: str
    service: str
    port_name: str
    protocol: str
    address: IPv4Address
    port: int


class FarEndpoints:
    """What the nodes of a lab know.

    Args:
        spans: whether a Service object is one that other clusters answer for, too.
    """

    def __init__(self, spans: Callable[[KubeObject], bool] = lambda _service: False) -> None:
        self.spans = spans
        self._known: dict[str, frozenset[FarEndpoint]] = {}
        self._listeners: list[Callable[[], None]] = []

    def of(self, node: str) -> frozenset[FarEndpoint]:
        """What a node knows, by its network namespace."""
        return self._known.get(node, frozenset())

    def tell(self, node: str, endpoints: frozenset[FarEndpoint]) -> None:
        """Have a node forget what it knew, and know these."""
        if endpoints != self.of(node):
            self._known[node] = endpoints
            for listener in self._listeners:
                listener()

    def add_listener(self, listener: Callable[[], None]) -> None:
        """Have it called whenever a node has learnt something else."""
        self._listeners.append(listener)
