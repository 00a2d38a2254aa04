"""Check Kubernetes NetworkPolicy manifests for API validation errors."""

import re
from collections.abc import Iterator, Mapping
from typing import Any

from meshproof.analysis.policy.field_path import FieldIssue, FieldPath
from meshproof.analysis.policy.lint.validators import (
    check_enum,
    check_ip_block,
    check_label_selector,
    check_policy_types,
    check_port,
)

_PROTOCOLS = ("TCP", "UDP", "SCTP")
_PORT_NAME = re.compile(r"(?=.{1,15}$)(?=.*[a-z])[a-z0-9]+(-[a-z0-9]+)*")  # RFC 6335, 5.1
_PEERS = {"ingress": "from", "egress": "to"}


def check_policy(spec: Mapping[str, Any]) -> Iterator[FieldIssue]:
    """Validate the `spec` of a NetworkPolicy."""
    yield from check_label_selector(("spec", "podSelector"), spec.get("podSelector") or {})
    yield from check_policy_types(spec, "policyTypes")
    for direction, peers in _PEERS.items():
        for rule_index, rule in enumerate(spec.get(direction) or ()):
            path = ("spec", direction, rule_index)
            for index, peer in enumerate((rule or {}).get(peers) or ()):
                yield from _check_peer((*path, peers, index), peer or {})
            for index, port in enumerate((rule or {}).get("ports") or ()):
                yield from _check_port((*path, "ports", index), port or {})


def _check_peer(path: FieldPath, peer: Mapping[str, Any]) -> Iterator[FieldIssue]:
    selectors = [key for key in ("podSelector", "namespaceSelector") if peer.get(key) is not None]
    for key in selectors:
        yield from check_label_selector((*path, key), peer[key])
    if (ip_block := peer.get("ipBlock")) is not None:
        if selectors:
            yield FieldIssue(path, "ipBlock cannot be combined with a selector", "use separate peers, which are ORed")
        yield from check_ip_block((*path, "ipBlock"), ip_block.get("cidr"), ip_block.get("except") or ())
    elif not selectors:
        yield FieldIssue(path, "a peer requires podSelector, namespaceSelector or ipBlock", "{} selects everything")


def _check_port(path: FieldPath, port: Mapping[str, Any]) -> Iterator[FieldIssue]:
    if port.get("protocol") is not None:
        yield from check_enum((*path, "protocol"), port["protocol"], _PROTOCOLS)
    if isinstance(name := port.get("port"), str) and not _PORT_NAME.fullmatch(name):
        message = f"invalid port name {name!r}: expected up to 15 characters from a-z 0-9 -, with at least one letter"
        yield FieldIssue((*path, "port"), message, "remove the quotes" if name.isdecimal() else "")
    elif port.get("port") is not None:
        yield from check_port((*path, "port"), port["port"])
    if (end := port.get("endPort")) is not None:
        if not str(port.get("port", "")).isdecimal():
            yield FieldIssue((*path, "endPort"), "endPort requires a numeric port")
        elif int(str(end)) < int(str(port["port"])):
            yield FieldIssue((*path, "endPort"), f"endPort {end} is below port {port['port']}")
