"""Replace the parts of a table that the runner already has by their digests. See `meshproof.probes.runtime.tables`."""

from __future__ import annotations

from bisect import bisect
from typing import Iterable


def reduce_rows(rows: Iterable[str], known: str) -> str:
    """Return table rows as lines of text, with groups of rows that the runner already has replaced by digests.

    `known` has the runner's digests and the boundaries of the groups of sorted rows; if it is empty, all rows are
    returned as they are. A known group becomes a line with the byte 0x01 and its digest. Any other group is its rows,
    followed by a line with only 0x01.
    """
    if not known:
        return "\n".join([*rows, ""])
    import hashlib  # loads OpenSSL, which few requests need

    digests, *boundaries = known.split("\x02")
    ordered, start, parts = sorted(rows), 0, []
    for end in [*(bisect(ordered, boundary + "\x01") for boundary in boundaries), len(ordered)]:
        bucket, start = "\n".join([*ordered[start:end], ""]), end
        digest = hashlib.sha256(bucket.encode()).hexdigest()[:16]
        parts.append("\x01" + digest if digest in digests else bucket + "\x01")
    return "\n".join([*parts, ""])
