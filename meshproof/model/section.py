"""How a section of the environment file is declared: a frozen dataclass with one `setting` for each key.

pydantic validates, serializes and describes these classes. It is imported only then: every daemon of the lab imports
the plan, and few read a file.
"""

from collections.abc import Callable
from dataclasses import MISSING, Field, dataclass, field, fields, replace
from functools import cache
from pathlib import Path
from typing import Any, ClassVar, Self, cast, dataclass_transform

lazy from pydantic import GetCoreSchemaHandler, GetJsonSchemaHandler, TypeAdapter
lazy from pydantic_core import PydanticOmit
lazy from pydantic_core import core_schema as core


def setting(description: str, *, default: Any = MISSING, name: str | None = None, example: Any = None) -> Any:
    """Declare a key of the environment file.

    Args:
        description: for the JSON schema and for error messages.
        default: without one, the key is required.
        name: the key's name in the file, if it is not that of the field.
        example: a value in the file's notation.
    """
    metadata = {"description": description, "alias": name, "examples": None if example is None else [example]}
    if isinstance(default, dict):
        return field(default_factory=default.copy, metadata=metadata)
    return field(default=default, metadata=metadata)


def derived(*, default: Any, stored: bool = False) -> Any:
    """Declare a field computed from other keys of the environment file. Its type is annotated with `NotAKey`.

    Set `stored` to save the field with the plan, if it cannot be computed again from the saved keys. Its type is then
    annotated with `NotInSchema`.
    """
    return field(default=default, metadata={"exclude": not stored})


@dataclass_transform(frozen_default=True, field_specifiers=(setting, derived))
class Section:
    """The base class of a section of the environment file: a frozen dataclass whose `parse` rejects unknown keys.

    Only `parse` validates; the constructor takes values as they are stored.
    """

    __pydantic_config__: ClassVar[dict[str, Any]] = {"extra": "forbid", "serialize_by_alias": True}

    def __init_subclass__(cls, *, kw_only: bool = False) -> None:
        """Make the subclass a frozen dataclass."""
        dataclass(frozen=True, kw_only=kw_only)(cls)

    @classmethod
    def parse(cls, data: object, folder: Path | None = None) -> Self:
        """Validate environment file data; relative paths start at `folder`. Raises pydantic.ValidationError."""
        return cast(Self, adapter(cast(type, cls)).validate_python(data, context=folder))

    def dump(self) -> dict[str, Any]:
        """Return the keys that differ from their defaults, in the environment file's notation."""
        return dict(adapter(cast(type, type(self))).dump_python(self, mode="json", exclude_defaults=True))

    def _fill(self, **values: object) -> None:
        """Set fields of the frozen instance; for `__post_init__` only."""
        vars(self).update(values)


def keys(section: Any) -> dict[str, Field[Any]]:
    """Return a section's fields by their names in the environment file."""
    return {
        member.metadata.get("alias") or member.name: member
        for member in fields(section)
        if "exclude" not in member.metadata
    }


@cache
def adapter(kind: Any) -> TypeAdapter[Any]:
    """Return pydantic's validator and serializer of a type."""
    return TypeAdapter(kind)


class InvalidValueError(ValueError):
    """A value is wrong. `what` follows the key's name in a sentence ("is not a CIDR"); `advice` is what is expected."""

    def __init__(self, what: str, advice: str) -> None:
        super().__init__(f"{what}: expected {advice}")
        self.what, self.advice = what, advice


@dataclass(frozen=True, eq=False)
class Notation:
    """Annotates a type with the way in which the environment file writes it.

    Attributes:
        parse: converts the file's value, or raises InvalidValueError.
        format: the inverse, if pydantic's own differs.
        schema: the JSON schema, if that of the type differs.
        after: `parse` gets the value after the type's own validation.
    """

    parse: Callable[[Any], Any]
    format: Callable[[Any], Any] | None = None
    schema: dict[str, Any] | Callable[[dict[str, Any]], dict[str, Any]] | None = None
    after: bool = False

    def __get_pydantic_core_schema__(self, source: Any, handler: GetCoreSchemaHandler) -> Any:
        """Return the type's pydantic schema, with `parse` as a validator and `format` as the serializer."""
        validator = core.no_info_after_validator_function if self.after else core.no_info_before_validator_function
        serializer = core.plain_serializer_function_ser_schema(self.format) if self.format else None
        return validator(self.parse, handler(source), serialization=serializer)

    def __get_pydantic_json_schema__(self, source: Any, handler: GetJsonSchemaHandler) -> dict[str, Any]:
        """Return the JSON schema: `schema`, or else the type's own. A callable `schema` gets the type's own to edit."""
        return self.schema(handler(source)) if callable(self.schema) else dict(self.schema or handler(source))


@dataclass(frozen=True)
class FromMapping:
    """An annotation for a field that is stored as a hashable tuple, but is a mapping in the environment file.

    The items are (key, value) pairs; or with `named`, the values with the key as their `name`.
    """

    keys: Any
    values: Any
    named: bool = False

    def _items(self, mapping: dict[str, Any]) -> tuple[Any, ...]:
        return tuple(replace(value, name=name) if self.named else (name, value) for name, value in mapping.items())

    def _serialize(self, items: tuple[Any, ...], serialize: Callable[[Any], Any]) -> Any:
        return serialize({item.name: item for item in items} if self.named else dict(items))

    def __get_pydantic_core_schema__(self, source: Any, handler: GetCoreSchemaHandler) -> Any:
        """Return a pydantic schema that reads a mapping into a tuple, and serializes the tuple as a mapping."""
        mapping = core.dict_schema(handler.generate_schema(self.keys), handler.generate_schema(self.values))
        serializer = core.wrap_serializer_function_ser_schema(self._serialize, schema=mapping)
        return core.no_info_after_validator_function(self._items, mapping, serialization=serializer)


class Filled:
    """Annotates a key whose default depends on other keys. It is None only until `__post_init__` has run."""

    @staticmethod
    def __get_pydantic_core_schema__(source: Any, handler: GetCoreSchemaHandler) -> Any:
        """Return the type's pydantic schema, extended to accept null."""
        return {"type": "nullable", "schema": handler(source)}


def _refuse(value: Any) -> Any:
    raise InvalidValueError("is an unknown key", "no such key")


def _omit(schema: dict[str, Any]) -> dict[str, Any]:
    raise PydanticOmit


NotAKey = Notation(_refuse, schema=_omit)
NotInSchema = Notation(lambda value: value, schema=_omit, after=True)
