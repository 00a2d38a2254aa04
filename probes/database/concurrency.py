"""Run database requests concurrently."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

T = TypeVar("T")
R = TypeVar("R")


def map_concurrently(work: Callable[[T], R], items: Sequence[T]) -> list[tuple[T, R]]:
    """Call `work` on each item in its own thread; return (item, result) pairs in input order."""
    if not items:
        return []
    with ThreadPoolExecutor(max_workers=len(items), thread_name_prefix="database") as pool:
        return list(zip(items, pool.map(work, items), strict=True))
