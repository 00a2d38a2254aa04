"""Memoize values that several checks derive from the same immutable facts."""

from collections.abc import Callable
from functools import wraps
from typing import Any, Concatenate, cast


def cached_on_facts[Facts, **P, Result](
    derive: Callable[Concatenate[Facts, P], Result],
) -> Callable[Concatenate[Facts, P], Result]:
    """Cache a function's results on its first argument, as `functools.cached_property` does.

    `functools.cache` would hash and compare the facts, which costs more than most derivations. The remaining arguments
    form the cache key and must be small and hashable.
    """
    name = f"{derive.__module__}.{derive.__qualname__}"

    @wraps(derive)
    def wrapper(facts: Facts, /, *args: P.args, **kwargs: P.kwargs) -> Result:
        results: dict[Any, Any] = vars(facts).setdefault(name, {})
        key = args, tuple(kwargs.items())
        if key not in results:
            results[key] = derive(facts, *args, **kwargs)
        return cast(Result, results[key])

    return wrapper
