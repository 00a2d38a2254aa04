"""The layers of the stack, by which root cause analysis orders violations."""

from __future__ import annotations

from enum import Enum


class Layer(str, Enum):
    """The layers that traffic between two pods depends on, lowest first. Nothing depends on `HYGIENE`.

    `CONTROL` is what a session between clusters requires: identities, settings, certificates, components and
    permissions. `RIB` is the state that clusters exchange, over BGP or through a kvstore. `FIB` is the forwarding state
    of the nodes.
    """

    ADDRESSING = "addressing"
    UNDERLAY = "underlay"
    CONTROL = "control"
    SESSION = "session"
    RIB = "rib"
    FIB = "fib"
    ENCAPSULATION = "encapsulation"
    MTU = "mtu"
    POLICY = "policy"
    DNS = "dns"
    TLS = "tls"
    SQL = "sql"
    SERVICE = "service"
    HYGIENE = "hygiene"
