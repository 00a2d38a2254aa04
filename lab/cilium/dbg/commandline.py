"""Parse `cilium-dbg` command lines."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

_WITH_VALUE = frozenset({"output", "kvstore", "kvstore-opt", "key", "value"})
_SHORT = {"o": "output"}


@dataclass(frozen=True)
class CommandLine:
    """Positional arguments, and options by long name. A flag without a value maps to "true"."""

    positionals: tuple[str, ...]
    options: dict[str, str]


def parse(arguments: Sequence[str]) -> CommandLine:
    """Parse arguments as Go's pflag does: `--name value`, `--name=value`, `-o value`, `-ovalue`."""
    positionals: list[str] = []
    options: dict[str, str] = {}
    rest = list(arguments)
    while rest:
        argument = rest.pop(0)
        if not argument.startswith("-") or argument == "-":
            positionals.append(argument)
            continue
        name, value = _option(argument)
        if value is None:
            value = rest.pop(0) if name in _WITH_VALUE and rest else "true"
        options[name] = value
    return CommandLine(tuple(positionals), options)


def _option(argument: str) -> tuple[str, str | None]:
    if argument.startswith("--"):
        name, equals, value = argument[2:].partition("=")
        return name, value if equals else None
    name = _SHORT.get(argument[1], argument[1])
    return name, argument[2:].removeprefix("=") or None
