"""Read a table that is nearly the same on all nodes of a region, without transferring or parsing it for each.

A table is a set of lines, its rows. The first large one that arrives is sorted and cut into buckets. Later requests
carry the boundaries, and the digests of the buckets that several nodes have. A pod then sends only the digest of such
a bucket, and the rows of any other. Nothing is sampled or guessed, and small tables are sent as they are.
"""

import hashlib
import threading
from bisect import bisect
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Sequence
from itertools import pairwise
from math import isqrt

from meshproof.kube.errors import ExecFailed
from meshproof.model.facts.shared_rows import RowCollector, Rows
from meshproof.model.formatting import NodeKey
from meshproof.model.sampling import OnNode

type Buckets[T] = list[Sequence[T]]
"""The parsed rows of one node. Nodes that have the same bucket share its object."""

BUCKET_END, FIELD_END = "\x01", "\x02"
"""The terminators of a bucket's boundary and of a field. The first sorts before every character of a row."""

MAX_PLAIN_BYTES = 16_000

VARIANTS = 8
"""Known digests per bucket, on average. Nodes differ in their gateway and their route reflectors, for example."""

_REDUCE = r"""
reduce() (
  [ -n "$1" ] || exec cat
  export LC_ALL=C; set -f
  end=$(printf '\001') IFS=$(printf '\002') rows=
  set -- $1; known=$1; shift
  { { cat; printf "%s$end\n" "$@"; } | sort; echo "$end"; } | while IFS= read -r row; do
    case $row in *"$end") ;; *) rows="$rows$row
"; continue; esac
    sum=$(printf %s "$rows" | { sha256sum || coreutils --coreutils-prog=sha256sum; } 2>/dev/null)
    sum=${sum%"${sum#????????????????}"}
    case $known in *"${sum:-none}"*) printf '%s\n' "$end$sum";; *) printf '%s\n' "$rows$end"; esac
    rows=
  done
)
"""
"""`ROWS | reduce KNOWN` is `meshproof.probes.agent.digests.reduce_rows` for containers without Python.

calico-node has no awk either, and sha256sum only inside the `coreutils` program. Without both, all rows are sent.
"""

LINE_BREAK = "\x1f"
"""Stands for a line break inside a row. `parse` gets line breaks."""


class SharedTable[T]:
    """A thread-safe cache of the parts (buckets) of one table, such as routes, that a region's nodes share."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._boundaries: list[str] = []
        self._parsed: dict[str, Sequence[T]] = {}
        self._holders: Counter[str] = Counter()

    def known(self) -> str:
        """Return a line with the digests of cached parts that a pod need not send, and the parts' boundaries.

        Return "" to request all rows.
        """
        with self._lock:
            common = self._holders.most_common(VARIANTS * len(self._boundaries))
            digests = " ".join(digest for digest, holders in common if holders > 1)
            return FIELD_END.join([digests, *self._boundaries]) if digests else ""

    def read(self, known: str, output: str, parse: Callable[[str], Iterable[T]]) -> Buckets[T]:
        """Return a node's parsed table from its `output`, taking from the cache the parts that were in `known`.

        `parse` is called with the lines of each part (bucket) that is not cached yet.

        Raises:
            ExecFailed: a bucket is missing or has a digest that was not offered.
            Exception: whatever `parse` raises.
        """
        with self._lock:
            if known:
                buckets = self._received(known, output)
            elif self._boundaries or len(output) > MAX_PLAIN_BYTES:
                rows = sorted(output.removesuffix("\n").split("\n"))
                self._boundaries = self._boundaries or _boundaries(rows, len(output))
                cuts = (0, *(bisect(rows, boundary + BUCKET_END) for boundary in self._boundaries), len(rows))
                texts = ("\n".join([*rows[start:end], ""]) for start, end in pairwise(cuts))
                buckets = [(_digest(text), text) for text in texts]
            else:
                return [tuple(parse(output.replace(LINE_BREAK, "\n")))]
            for digest, text in buckets:
                if digest not in self._parsed:
                    self._parsed[digest] = tuple(parse(text.replace(LINE_BREAK, "\n")))
            self._holders.update(digest for digest, _ in buckets)
            return [self._parsed[digest] for digest, _ in buckets]

    def _received(self, known: str, output: str) -> list[tuple[str, str]]:
        """Return (digest, text) of each bucket in a node's output. The text is "" if only the digest was sent."""
        buckets, (text, *parts) = [], output.split(BUCKET_END)
        for part in parts:
            digest, _, following = part.partition("\n")
            if not digest or digest in self._parsed:
                buckets.append((digest or _digest(text), text))
            text = following
        if len(buckets) != (expected := known.count(FIELD_END) + 1):
            raise ExecFailed(f"the table has {len(buckets)} valid parts, expected {expected}")
        return buckets


def reducing_command(script: str, known: Sequence[str]) -> tuple[list[str], bytes]:
    """Return the command and stdin that run a shell `script` which prints tables without their cached rows.

    `known` has the `SharedTable.known` line of each table. The script pipes table N through `reduce "$knownN"`.
    """
    reads = "".join(f"IFS= read -r known{index}\n" for index in range(len(known))) if any(known) else ""
    stdin = "".join(f"{line}\n" for line in known) if any(known) else ""
    return ["/bin/sh", "-c", f"{_REDUCE}{reads}exec </dev/null\n{script}" if known else script], stdin.encode()


def _digest(bucket: str) -> str:
    return hashlib.sha256(bucket.encode()).hexdigest()[:16]


def _boundaries(rows: Iterable[str], size: int) -> list[str]:
    """Return the row prefixes at which to split a table of `size` bytes into buckets, to minimize the bytes sent.

    Each bucket's boundary and digest take about 50 bytes. The number of buckets is chosen so that this overhead, summed
    over all buckets, equals the size of two buckets.
    """
    ordered = sorted(set(rows))
    step = len(ordered) // (isqrt(size // 25) + 1) + 1
    cuts = list(pairwise(ordered))[step - 1 :: step]
    return [_shortest_boundary(before, row) for before, row in cuts]


def _shortest_boundary(before: str, row: str) -> str:
    """Return the shortest prefix of a row that sorts after the preceding row."""
    length = 1
    while row[:length] <= before:
        length += 1
    return row[:length]


def collect_rows[Row: OnNode](
    tables: Iterable[tuple[NodeKey, Buckets[Row]]], key: Callable[[Row], Hashable]
) -> Rows[Row]:
    """Merge all nodes' parsed tables into one `Rows`.

    Rows with equal `key` keep their relative order only if they were parsed from the same line of a node's output.
    """
    holders: dict[int, tuple[Sequence[Row], list[NodeKey]]] = {}
    for node, buckets in tables:
        for bucket in buckets:
            holders.setdefault(id(bucket), (bucket, []))[1].append(node)
    collector: RowCollector[Row] = RowCollector(key)
    for bucket, nodes in holders.values():
        collector.add(bucket, nodes)
    return collector.rows()
