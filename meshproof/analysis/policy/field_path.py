"""Paths to the fields of a Kubernetes object, and validation errors at such a path."""

from dataclasses import dataclass
from typing import TypeAlias

FieldPath: TypeAlias = tuple[str | int, ...]
"""Keys and list indices, such as ("spec", "ingress", 0, "source")."""


def format_field_path(path: FieldPath) -> str:
    """Format a path as "spec.ingress[0].source"."""
    return "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in path).lstrip(".")


@dataclass(frozen=True)
class FieldIssue:
    """A validation error or warning at a field; `check` is the linter rule id."""

    path: FieldPath
    message: str
    remedy: str = ""
    check: str = "invalid"
    detail: str = ""
