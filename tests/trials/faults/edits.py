"""List the wrong edits of one field that an operator could make to a Kubernetes object. No I/O.

No schema is consulted, so the list has edits that an API server refuses.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from typing import Any

from meshproof.kube.objects import KubeObject

EDITABLE = ("spec", "data")
"""The parts of an object that configure something."""

_UNUSED_NETWORK = "100.96.0.0"
_OPPOSITES = (
    ("true", "false"),
    ("Always", "Never"),
    ("Enabled", "Disabled"),
    ("Allow", "Deny"),
    ("Accept", "Drop"),
    ("Ingress", "Egress"),
    ("TCP", "UDP"),
    ("HTTP", "HTTPS"),
    ("Cluster", "Local"),
    ("ClusterIP", "NodePort"),
    ("ClusterFirst", "Default"),
    ("tunnel", "native"),
    ("vxlan", "geneve"),
)
_SWITCHES = dict(_OPPOSITES) | {second: first for first, second in _OPPOSITES}
_TOKEN = re.compile(
    r"""(?P<address>(?<![\w.])\d+(?:\.\d+){3}(?:/\d+)?)
    | (?P<word>\b(?:true|false)\b | (?<=["'])[a-z][\w-]*(?=["']) | [a-z][\w-]*(?:\.[a-z][\w-]*){2,})
    | (?P<number>(?<![\w.-])\d+(?![\w.-]))""",
    re.VERBOSE,
)
"""What can be changed within a text, such as a selector, an argument or a Corefile."""


@dataclass(frozen=True)
class Edit:
    """One wrong edit.

    Attributes:
        path: the keys and list positions that lead to the field. In a text, the last is the position of the token.
        new: None if `old` is an entry of a list, and is removed.
        patch: the JSON merge patch that makes the edit.
    """

    path: tuple[str | int, ...]
    old: Any
    new: Any
    patch: Any

    def __str__(self) -> str:
        field = "".join(f"[{key}]" if isinstance(key, int) else f".{key}" for key in self.path).removeprefix(".")
        return f"{field}: {self.old} -> {'removed' if self.new is None else self.new}"


def list_edits(manifest: KubeObject) -> list[Edit]:
    """Return each change of a number, an address, a name or a switch, and each removal of an entry of a list."""
    return list(_edits_of({part: manifest[part] for part in EDITABLE if part in manifest}))


def _edits_of(value: Any) -> Iterator[Edit]:
    match value:
        case dict():
            for key, part in value.items():
                for edit in _edits_of(part):
                    yield Edit((key, *edit.path), edit.old, edit.new, {key: edit.patch})
        case list():  # a merge patch replaces a list whole
            for index, entry in enumerate(value):
                before, after = value[:index], value[index + 1 :]
                yield Edit((index,), entry, None, [*before, *after])
                for edit in _edits_of(entry):
                    yield Edit((index, *edit.path), edit.old, edit.new, [*before, merged(entry, edit.patch), *after])
        case str() if tokens := list(_TOKEN.finditer(value)):
            for index, token in enumerate(tokens):
                new = _other_token(token)
                text = f"{value[: token.start()]}{new}{value[token.end() :]}"
                yield Edit(() if token[0] == value else (index,), token[0], new, text)
        case int() | str() if value != "":
            yield Edit((), value, _other_value(value), _other_value(value))


def merged(value: Any, patch: Any) -> Any:
    """Return a copy of `value` with a merge patch that removes no key."""
    if isinstance(patch, dict):
        return value | {key: merged(value[key], part) for key, part in patch.items()}
    return patch


def _other_value(value: int | str) -> int | str:
    if isinstance(value, bool):
        return not value
    if isinstance(value, int):
        return abs(value - 1)  # not higher: a further database replica would leave its store and its membership behind
    return _SWITCHES.get(value) or _mistyped(value)


def _other_token(token: re.Match[str]) -> str:
    match token.lastgroup:
        case "address" if "/" in token[0]:
            return str(
                IPv4Network((_UNUSED_NETWORK, IPv4Network(token[0], strict=False).prefixlen or 16), strict=False)
            )
        case "address":  # in the same subnet, and above the lab's hosts
            return str(IPv4Address(int(IPv4Address(token[0])) ^ 0b0110_0000))
        case "number":
            return str(_other_value(int(token[0])))
    return str(_other_value(token[0]))


def _mistyped(name: str) -> str:
    """Return the name with its last letter doubled."""
    return re.sub(r"([A-Za-z])(?=[^A-Za-z]*$)|$", lambda letter: 2 * letter[1] if letter[1] else "x", name, count=1)
