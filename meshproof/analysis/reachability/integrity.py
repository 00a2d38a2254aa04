"""Find what a path changed in a TCP connection, from the views of both ends."""

from collections.abc import Iterator, Sequence
from enum import Enum
from math import inf

from meshproof.analysis.reachability.localization import localize
from meshproof.analysis.reachability.performance import in_underlay, path_layer
from meshproof.model.advice import NextCheck
from meshproof.model.facts import PayloadComparison, TcpOption, ThroughputSample
from meshproof.model.formatting import format_megabytes
from meshproof.model.layer import Layer
from meshproof.model.verdict import Finding

MAX_WINDOW_FIELD = 65_535
TIMESTAMP_BYTES = 12
"""The bytes of the TCP timestamp option, which an end subtracts from its MSS only if it uses timestamps."""


class Rewrite(str, Enum):
    """What a path does to a TCP handshake."""

    MSS = "lowers the MSS"
    TIMESTAMPS = "removes the timestamps option"
    SACK = "removes the SACK option"
    WINDOW_SCALE = "removes or changes the window scale option"


def rewrites(sample: ThroughputSample) -> list[Rewrite]:
    """Return the changes that the path made to a transfer's TCP handshake (MSS, options); none if that is unknown."""
    sender, receiver = sample.sender, sample.receiver
    if not (sender and receiver):
        return []
    removed = sender.offered & receiver.offered & ~(sender.agreed & receiver.agreed)
    scales_differ = (sender.own_scale, sender.peer_scale) != (receiver.peer_scale, receiver.own_scale)
    found = {
        Rewrite.MSS: sender.mss + TIMESTAMP_BYTES < min(sender.own_mss, receiver.own_mss),
        Rewrite.TIMESTAMPS: removed & TcpOption.TIMESTAMPS,
        Rewrite.SACK: removed & TcpOption.SACK,
        Rewrite.WINDOW_SCALE: removed & TcpOption.WINDOW_SCALE or scales_differ,
    }
    return [rewrite for rewrite, seen in found.items() if seen]


def window_limit(sample: ThroughputSample) -> float:
    """Return the highest rate (bytes/s) that a transfer can reach if the path changed its TCP window scale option.

    The limit is one window per round trip (RFC 7323, 1.1), or infinite if the option is unchanged. It is calculated
    because in a short transfer it cannot be told from slow start.
    """
    if not (sample.sender and sample.receiver and sample.rtt and Rewrite.WINDOW_SCALE in rewrites(sample)):
        return inf
    limit = (MAX_WINDOW_FIELD << sample.sender.peer_scale) / sample.rtt
    # A sender that takes every window for a smaller one waits because of the path, however fast the receiver reads.
    misreads = sample.sender.peer_scale < sample.receiver.own_scale
    return min(limit, sample.steady) if misreads and sample.transfers > 1 else limit


def rewrite_remarks(samples: Sequence[ThroughputSample]) -> Iterator[str]:
    """Yield a remark for each node or link that rewrites the TCP handshakes of transfers which were fast enough."""
    found = {sample.pair: rewrites(sample) for sample in samples}
    for rewrite in Rewrite:
        for place in localize({pair: (rewrite in seen, 1) for pair, seen in found.items()}):
            yield f"{place.name}: the path {rewrite.value}; throughput is within its limits"


def corrupting_places(comparisons: Sequence[PayloadComparison]) -> Iterator[Finding]:
    """Yield a finding for each node or link that corrupts the payload between pods."""
    cells = {comparison.pair: (min(1, comparison.changed), 1) for comparison in comparisons}
    by_pair = {comparison.pair: comparison for comparison in comparisons}
    for place in localize({pair: cell for pair, cell in cells.items() if not pair.on_host}):
        yield corruption_finding(
            place.name,
            changed=sum(by_pair[pair].changed for pair in place.pairs),
            compared=sum(by_pair[pair].compared for pair in place.pairs),
            layer=path_layer(in_underlay(place, cells, 0)),
        )


def corruption_finding(subject: str, *, changed: int, compared: int, layer: Layer | None = None) -> Finding:
    """Return the finding that `changed` of `compared` payload bytes arrived corrupted over TCP.

    One byte is enough: neither load nor loss changes what TCP delivers.
    """
    return Finding(
        subject,
        "the bytes that were sent",
        f"{changed:,} of {compared:,} bytes arrived changed, which would end a TLS connection",
        cause="a middlebox, a faulty NIC or an offload changes the payload where the TCP checksum does not detect it",
        layer=layer,
        advice=NextCheck(
            "Check the middleboxes on this path, and the filters (`nft list ruleset`) and offloads (`ethtool -k`) "
            "of the nodes at its ends."
        ),
    )


def describe_compared(size: int) -> str:
    """Return a suffix for a verdict's measurement: how much payload (`size` bytes) the receivers checked, if any."""
    return f"; {format_megabytes(size)} compared at the receiver" if size else "; the payload was not compared"
