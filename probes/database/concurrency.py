"""Several things asked at the same moment."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

T = TypeVar("T")
R = TypeVar("R")


def at_once(work: Callable[[T], R], items: Sequence[T]) -> list[tuple[T, R]]:
    """Each item with what the work gave for it, in their order; all begin together."""
    if not items:
        return []
    with ThreadPoolExecutor(max_workers=len(items), thread_name_prefix="database") as pool:
        return list(zip(items, pool.map(work, items), strict=True))
