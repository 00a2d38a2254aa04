"""Paths to the fields of a Kubernetes object, and validation errors at such a path."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TypeAlias

FieldPath: TypeAlias = tuple[str | int, ...]
"""How a field is reached: ("spec", "ingress", 0, "source")."""


def dotted(path: FieldPath) -> str:
    """A field as a reader looks for it: "spec.ingress[0].source"."""
    return "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in path).lstrip(".")


@dataclass(frozen=True)
class Complaint:
    """Something wrong at a field.

    Attributes:
        check: which sort of finding it is.
    """

    path: FieldPath
    message: str
    remedy: str = ""
    check: str = "invalid"
    detail: str = ""
