"""Track the remote endpoints of Cilium global services for each lab node.

Like a BPF map, a node's entries persist while its Cilium agent is down.
"""

from collections.abc import Callable
from dataclasses import dataclass
from ipaddress import IPv4Address


@dataclass(frozen=True, order=True)
class RemoteEndpoint:
    """A backend of a global service in another cluster.

    Attributes:
        port_name: "" for an unnamed port.
        protocol: "TCP" or "UDP".
    """

    namespace: str
    service: str
    port_name: str
    protocol: str
    address: IPv4Address
    port: int


class RemoteEndpointMap:
    """Remote endpoints, keyed by the node's network namespace."""

    def __init__(self) -> None:
        self._by_node: dict[str, frozenset[RemoteEndpoint]] = {}
        self._listeners: list[Callable[[], None]] = []

    def for_node(self, node: str) -> frozenset[RemoteEndpoint]:
        """Return the node's remote endpoints."""
        return self._by_node.get(node, frozenset())

    def update(self, node: str, endpoints: frozenset[RemoteEndpoint]) -> None:
        """Replace the node's remote endpoints, and notify the listeners if they changed."""
        if endpoints != self.for_node(node):
            self._by_node[node] = endpoints
            for listener in self._listeners:
                listener()

    def add_listener(self, listener: Callable[[], None]) -> None:
        """Register a callback for changes on any node."""
        self._listeners.append(listener)
