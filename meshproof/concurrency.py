"""Apply a blocking function to many items at once."""

from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, overload


@overload
def map_concurrently[T, R](work: Callable[[T], R], items: Iterable[T], *, limit: int = 0) -> list[tuple[T, R]]: ...
@overload
def map_concurrently[T, R, E: Exception](
    work: Callable[[T], R], items: Iterable[T], *, limit: int = 0, catch: type[E] | tuple[type[E], ...]
) -> list[tuple[T, R | E]]: ...
def map_concurrently[T, R](work: Callable[[T], R], items: Iterable[T], *, limit: int = 0, catch: Any = ()) -> list[Any]:
    """Call `work` on each item, in at most `limit` threads (0: one per item); return (item, result) in input order.

    An exception of a type in `catch` is the item's result. The first other one is raised when the running calls have
    ended, and the calls that have not started are skipped.
    """

    def attempt(item: T) -> tuple[T, object]:
        try:
            return item, work(item)
        except catch as error:
            return item, error

    items = list(items)
    with ThreadPoolExecutor(limit or len(items) or 1) as pool:
        return list(pool.map(attempt, items))
