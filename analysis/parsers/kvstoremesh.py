"""What KVStoreMesh says of the stores that it reads: the report of `kvstoremesh-dbg troubleshoot`.

It is read by the words in it, which are those of `cilium-dbg troubleshoot clustermesh` too (1.16 and later).
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from ipaddress import IPv4Address

from analysis.core.cidr import read_address
from analysis.parsers.cilium import CiliumParseError


@dataclass(frozen=True)
class StoreReport:
    """How another cluster's store is reached.

    Attributes:
        remote: the name that the other cluster is configured under.
        endpoints: the store's URLs, each with some addresses that its host name was resolved to.
        authorities: serial numbers of the certificates that the store's is checked against.
        certificates: serial numbers of the own certificates, whose keys were there.
        problem: why the settings could not be used, "" when they could.
    """

    remote: str
    endpoints: tuple[tuple[str, tuple[IPv4Address, ...]], ...] = ()
    authorities: frozenset[int] = frozenset()
    certificates: frozenset[int] = frozenset()
    problem: str = ""


_HEADING = re.compile(r'^(?:Remote c|C)luster "([^"\n]+)":\s*$', re.MULTILINE)
_ENDPOINT = re.compile(r"^\s+- (https?://\S+)\s*$(?:\n.*Hostname resolved to: (.*)$)?", re.MULTILINE)
_SERIAL = re.compile(r"Serial number:\s+([0-9a-f:]+)")
_UNUSABLE = re.compile(r"(Cannot parse etcd configuration|Configuration not found|No available endpoints)(.*)")


def parse_report(told: str) -> tuple[StoreReport, ...]:
    """What is told of each cluster that there are settings for.

    Raises:
        CiliumParseError: it is no such report, or has fewer sections than it announces.
    """
    head, *parts = _HEADING.split(told)
    announced = re.search(r"(\d+) (?:remote )?cluster configurations", head)
    if announced is None or int(announced[1]) > len(parts[::2]):
        raise CiliumParseError(f"troubleshoot: not understood: {told[:120]!r}")
    return tuple(_store(remote, text) for remote, text in zip(parts[::2], parts[1::2], strict=True))


def _store(remote: str, text: str) -> StoreReport:
    trusted, _, own = text.partition("TLS client certificates")
    unusable = _UNUSABLE.search(text)
    return StoreReport(
        remote,
        tuple((url, _addresses(resolved)) for url, resolved in _ENDPOINT.findall(text)),
        _serials(trusted),
        _serials(own),
        "".join(unusable.groups()) if unusable else "",
    )


def _serials(text: str) -> frozenset[int]:
    return frozenset(int(digits.replace(":", ""), 16) for digits in _SERIAL.findall(text))


def _addresses(resolved: str) -> tuple[IPv4Address, ...]:
    """The IPv4 addresses of "10.2.1.4, fd00::4, 10.2.1.5, ..."."""
    return tuple(address for text in resolved.split(", ") if (address := read_address(text.strip())) is not None)
