"""Define the common form of Cilium and Kubernetes policies, before selectors are resolved to IP addresses."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from ipaddress import IPv4Network

from meshproof.lab.cilium.policy.selectors import EndpointSelector


class InvalidPolicyError(ValueError):
    """The agent rejects a policy."""


class RuleDirection(str, Enum):
    """The direction of traffic, relative to the selected pod."""

    INGRESS = "ingress"
    EGRESS = "egress"


@dataclass(frozen=True)
class EntityPeer:
    """A Cilium entity, such as "host", "world" or "cluster"."""

    name: str


@dataclass(frozen=True)
class CidrPeer:
    """A CIDR with exceptions. It never matches pods, which Cilium matches only by identity."""

    network: IPv4Network
    excluded: tuple[IPv4Network, ...] = ()


RulePeer = EndpointSelector | EntityPeer | CidrPeer


@dataclass(frozen=True)
class PortProtocol:
    """An inclusive port range or a named port.

    Attributes:
        protocol: "tcp", "udp" or "sctp".
        first: 0 matches all ports.
        name: the container port name, or "" for a numeric range.
    """

    protocol: str
    first: int = 0
    last: int = 0
    name: str = ""


@dataclass(frozen=True)
class AgentRule:
    """One entry of a policy's ingress, ingressDeny, egress or egressDeny list.

    Attributes:
        peers: None matches all peers.
        ports: None matches all ports and protocols.
        icmp_types: matched instead of `ports` unless None.
        name: the rule's path, such as "ccnp/NAME/ingressDeny/0".
    """

    direction: RuleDirection
    deny: bool
    peers: tuple[RulePeer, ...] | None
    ports: tuple[PortProtocol, ...] | None
    icmp_types: tuple[int, ...] | None
    name: str


@dataclass(frozen=True)
class PolicySpec:
    """A policy's `spec`, or one element of its `specs`.

    Attributes:
        name: kind, namespace and name, such as "cnp/eastus/NAME".
        subject: selects the local endpoints that it applies to.
        isolates: the directions in which it enables default deny.
        notes: warnings about features that the lab does not enforce.
    """

    name: str
    subject: EndpointSelector
    rules: tuple[AgentRule, ...]
    isolates: frozenset[RuleDirection]
    notes: tuple[str, ...] = ()


@dataclass(frozen=True)
class PolicySemantics:
    """The properties of an agent that change how it interprets policies.

    Attributes:
        cluster: the name of the agent's cluster.
        version: the agent's (major, minor) version.
        local_cluster: peer selectors default to the local cluster (`policy-default-local-cluster`).
    """

    cluster: str
    version: tuple[int, int]
    local_cluster: bool

    @classmethod
    def from_settings(cls, cluster: str, version: tuple[int, int], settings: dict[str, str]) -> PolicySemantics:
        """Read cilium-config. `policy-default-local-cluster` exists since 1.18 and is off if absent."""
        local = version >= (1, 18) and settings.get("policy-default-local-cluster") == "true"
        return cls(cluster, version, local)
