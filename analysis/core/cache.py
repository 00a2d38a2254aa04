"""What follows from facts, worked out once: facts never change, and many checks ask the same of them."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any, Concatenate, ParamSpec, TypeVar, cast

Facts = TypeVar("Facts")
Beside = ParamSpec("Beside")
Conclusion = TypeVar("Conclusion")


def once(
    derive: Callable[Concatenate[Facts, Beside], Conclusion],
) -> Callable[Concatenate[Facts, Beside], Conclusion]:
    """Keeps what a function makes of facts with these facts, as `functools.cached_property` does, and as long.

    A cache apart from them would have to compare them first, which takes longer than most of what is derived. What the
    function is given beside the facts is compared: it has to be small.
    """
    name = f"{derive.__module__}.{derive.__qualname__}"

    @wraps(derive)
    def kept(facts: Facts, /, *beside: Beside.args, **named: Beside.kwargs) -> Conclusion:
        known: dict[Any, Any] = vars(facts).setdefault(name, {})
        key = beside, tuple(named.items())
        if key not in known:
            known[key] = derive(facts, *beside, **named)
        return cast(Conclusion, known[key])

    return kept
