"""Find who has set a field. Source: "Server-Side Apply" (field management) in the Kubernetes manual."""

import json
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from meshproof.analysis.drift.differences import Path
from meshproof.model.facts.objects import Manager, StoredObject

_NEVER = datetime.min.replace(tzinfo=UTC)


def owners_of(stored: StoredObject, path: Path) -> list[Manager]:
    """Return the managers that own the field at `path`, a part of it, or a value that contains it and has no parts."""
    return [manager for manager in stored.managers if _owns(manager.fields, stored.content, path)]


def _owns(fields: Mapping[str, Any], value: Any, path: Path) -> bool:
    if not path:
        return True
    for key, inner, part in _members(fields, value):
        if key == path[0]:
            return not inner or _owns(inner, part, path[1:])
    return False


def owned_fields(manager: Manager, stored: StoredObject) -> Iterator[tuple[Path, Any]]:
    """Yield the path and the present value of each stored field that a manager owns."""

    def leaves(fields: Mapping[str, Any], value: Any, path: Path) -> Iterator[tuple[Path, Any]]:
        for key, inner, part in _members(fields, value):
            yield from leaves(inner, part, (*path, key)) if inner else [((*path, key), part)]

    return leaves(manager.fields, stored.content, ())


def _members(fields: Mapping[str, Any], value: Any) -> Iterator[tuple[str | int, Mapping[str, Any], Any]]:
    """Yield (key or position, its own set of fields, its value) for each member of a set that `value` has."""
    for member, inner in fields.items():
        prefix, _, name = member.partition(":")
        if prefix == "f" and isinstance(value, dict) and name in value:
            yield name, inner, value[name]
        elif prefix in ("k", "v") and isinstance(value, list):
            with suppress(ValueError):  # a masked credential can spoil the JSON
                wanted = json.loads(name)
                yield from ((index, inner, entry) for index, entry in enumerate(value) if _is_entry(entry, wanted))


def _is_entry(entry: Any, wanted: Any) -> bool:
    if isinstance(entry, dict) and isinstance(wanted, dict):
        return all(entry.get(key, value) == value for key, value in wanted.items())  # a key can have a default
    return bool(entry == wanted)


def marks_as_controlled(manager: Manager) -> bool:
    """Return whether a manager has set the object's owner, or the label that names the tool that manages it."""
    metadata = manager.fields.get("f:metadata", {})
    return "f:ownerReferences" in metadata or "f:app.kubernetes.io/managed-by" in metadata.get("f:labels", {})


def latest(managers: Iterable[Manager]) -> Manager | None:
    """Return the manager that has changed the object last; None if there is none."""
    return max(managers, key=lambda manager: manager.time or _NEVER, default=None)
