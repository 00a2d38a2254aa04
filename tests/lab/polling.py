"""Polling for lab tests."""

from datetime import timedelta

from meshproof.polling import poll


def eventually(fetch, predicate=bool):
    """Return the first result of `fetch` that satisfies the predicate, or the last one on timeout."""
    return poll(fetch, until=predicate, within=timedelta(seconds=60), wait=0.2)
