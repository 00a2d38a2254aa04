"""Conversion between dataclasses and JSON, for data that crosses processes or outlives a run."""

from typing import cast

from meshproof.model.section import adapter


def to_json(value: object, *, compact: bool = False) -> str:
    """Serialize a value; the JSON is indented unless `compact`."""
    return adapter(cast(type, type(value))).dump_json(value, indent=None if compact else 1).decode() + "\n"


def from_json[T](kind: type[T], text: str | bytes) -> T:
    """Parse and validate JSON. Raises ValueError if it does not describe a value of that type."""
    # A field under its former name must not be replaced by the default.
    return cast(T, adapter(cast(type, kind)).validate_json(text, extra="forbid"))
