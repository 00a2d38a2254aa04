"""What an observer is, and how what it saw in parts becomes one family of facts."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import fields
from typing import TYPE_CHECKING, Any, TypeAlias, TypeVar

from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbeSet

if TYPE_CHECKING:
    from _typeshed import DataclassInstance

Family = TypeVar("Family", bound="DataclassInstance")

Observer: TypeAlias = Callable[[Mesh, ProbeSet], Any]
"""Gathers one family of facts through the mesh and the probe pods that were placed in it."""


def joined(family: type[Family], parts: Iterable[Family]) -> Family:
    """All that the parts hold, as one: for families whose fields are tuples."""
    every = list(parts)
    return family(**{f.name: tuple(item for part in every for item in getattr(part, f.name)) for f in fields(family)})
