"""Define the agent interface that the `cilium-dbg` commands use."""

from __future__ import annotations

from ipaddress import IPv4Address
from pathlib import Path
from typing import Protocol

from lab.cilium.state import AgentState


class AgentApi(Protocol):
    """A running Cilium agent."""

    @property
    def namespace(self) -> str | None:
        """The network namespace to connect from, or None for the current one."""
        ...

    @property
    def version(self) -> str:
        """The agent's version, such as "1.16.5"."""
        ...

    @property
    def settings_folder(self) -> Path:
        """The directory with one etcd configuration file per remote cluster."""
        ...

    def resolve(self, host: str) -> tuple[IPv4Address, ...]:
        """Resolve a host name as the agent's pod would. An unknown name has no addresses."""
        ...

    async def probe(self) -> None:
        """Refresh the health report."""
        ...

    async def state(self, *, maps: bool = False) -> AgentState:
        """Return a snapshot of the agent's state. With `maps`, include the tunnel map and the ipcache."""
        ...
