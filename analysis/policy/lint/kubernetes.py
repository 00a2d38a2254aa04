"""Check Kubernetes NetworkPolicy manifests for API validation errors."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from analysis.policy.field_path import Complaint, FieldPath
from analysis.policy.lint.problem import block, directions, label_selector, one_of, port_number

_PROTOCOLS = ("TCP", "UDP", "SCTP")
_PEERS = {"ingress": "from", "egress": "to"}


def check_policy(spec: Mapping[str, Any]) -> Iterator[Complaint]:
    """Validate the `spec` of a NetworkPolicy."""
    yield from label_selector(("spec", "podSelector"), spec.get("podSelector") or {})
    yield from directions(spec, "policyTypes")
    for direction, peers in _PEERS.items():
        for rule_index, rule in enumerate(spec.get(direction) or ()):
            path = ("spec", direction, rule_index)
            for index, peer in enumerate((rule or {}).get(peers) or ()):
                yield from _peer((*path, peers, index), peer or {})
            for index, port in enumerate((rule or {}).get("ports") or ()):
                yield from _port((*path, "ports", index), port or {})


def _peer(path: FieldPath, peer: Mapping[str, Any]) -> Iterator[Complaint]:
    selectors = [key for key in ("podSelector", "namespaceSelector") if peer.get(key) is not None]
    for key in selectors:
        yield from label_selector((*path, key), peer[key])
    if (ip_block := peer.get("ipBlock")) is not None:
        if selectors:
            yield Complaint(path, "ipBlock cannot be combined with a selector", "use separate peers, which are ORed")
        yield from block((*path, "ipBlock"), ip_block.get("cidr"), ip_block.get("except") or ())
    elif not selectors:
        yield Complaint(path, "a peer requires podSelector, namespaceSelector or ipBlock", "{} selects everything")


def _port(path: FieldPath, port: Mapping[str, Any]) -> Iterator[Complaint]:
    if port.get("protocol") is not None:
        yield from one_of((*path, "protocol"), port["protocol"], _PROTOCOLS)
    if port.get("port") is not None:
        yield from port_number((*path, "port"), port["port"])
    if (end := port.get("endPort")) is not None:
        if not str(port.get("port", "")).isdecimal():
            yield Complaint((*path, "endPort"), "endPort requires a numeric port")
        elif int(str(end)) < int(str(port["port"])):
            yield Complaint((*path, "endPort"), f"endPort {end} is below port {port['port']}")
