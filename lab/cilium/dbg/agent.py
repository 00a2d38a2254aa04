"""Define the agent interface that the `cilium-dbg` commands use."""

from ipaddress import IPv4Address
from typing import Protocol

from meshproof.lab.cilium.remote import KvstoreAccess
from meshproof.lab.cilium.state import AgentState, NodeHealth


class AgentApi(Protocol):
    """A running Cilium agent."""

    @property
    def namespace(self) -> str | None:
        """The network namespace to connect from, or None for the current one."""
        ...

    def resolve(self, host: str) -> tuple[IPv4Address, ...]:
        """Resolve a host name as the agent's pod would. An unknown name has no addresses."""
        ...

    def access(self, name: str) -> KvstoreAccess:
        """Read the current endpoint and credentials of a remote cluster. Raises EtcdError."""
        ...

    async def probe(self) -> tuple[NodeHealth, ...]:
        """Probe all nodes, or none if health checking is disabled."""
        ...

    async def state(self, *, maps: bool = False) -> AgentState:
        """Return a snapshot of the agent's state. With `maps`, include the ipcache."""
        ...
