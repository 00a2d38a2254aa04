"""Define the observer signature and merge per-region facts."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import fields
from typing import TYPE_CHECKING, Any, TypeAlias, TypeVar

from meshproof.probes.runtime.mesh import Mesh
from meshproof.probes.runtime.probe_pods import ProbeSet

if TYPE_CHECKING:
    from _typeshed import DataclassInstance

Family = TypeVar("Family", bound="DataclassInstance")

Observer: TypeAlias = Callable[[Mesh, ProbeSet], Any]
"""Collects one fact family, given the cluster clients and the deployed probe pods."""


def merge_facts(family: type[Family], parts: Iterable[Family]) -> Family:
    """Concatenate instances of a fact family field by field. All fields must be tuples."""
    facts = list(parts)
    return family(**{f.name: tuple(item for part in facts for item in getattr(part, f.name)) for f in fields(family)})
