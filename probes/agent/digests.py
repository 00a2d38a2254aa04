"""Replace the parts of a table that the runner already has by their digests. See `meshproof.probes.runtime.tables`."""

from __future__ import annotations

from bisect import bisect
from typing import Iterable


def reduce_rows(rows: Iterable[str], known: str) -> str:
    r"""Return table rows as lines; with `known` digests, sorted into buckets, of which known ones become digests.

    A known bucket is a line with \x01 and its digest. Any other is its rows and a line with only \x01.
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
