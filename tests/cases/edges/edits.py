"""Apply the edits of a case to frozen dataclasses. tests/cases/README.md has their notation."""

import re
from dataclasses import is_dataclass, replace
from datetime import timedelta
from functools import cache, reduce
from types import UnionType
from typing import Literal, TypeAliasType, Union, get_args, get_origin, get_type_hints

import yaml

field_types = cache(get_type_hints)


def look_up(item, path):
    return reduce(lambda part, key: part[int(key)] if key.isdigit() else getattr(part, key), path.split("."), item)


def select(items, selectors):
    """Return the indexes of the items that pass each of the selectors in turn."""
    indexes = range(len(items))
    for selector in selectors:
        if ".." in selector:
            path, low, high = re.split(r"=|\.\.", selector)
            indexes = [index for index in indexes if float(low) <= look_up(items[index], path) < float(high)]
        elif "=" in selector:
            path, wanted = selector.split("=")
            values = {index: look_up(items[index], path) for index in indexes}
            indexes = [index for index, actual in values.items() if str(getattr(actual, "value", actual)) == wanted]
        elif ":" in selector:
            indexes = indexes[slice(*(int(end) if end else None for end in selector.split(":")))]
        else:
            indexes = [indexes[int(selector)]]
    assert indexes, f"nothing matches {selectors}"
    return indexes


def first_type(kind):
    if isinstance(get_origin(kind), TypeAliasType):
        return first_type(kind.__value__[get_args(kind)])
    if isinstance(kind, TypeAliasType):
        return first_type(kind.__value__)
    return first_type(get_args(kind)[0]) if get_origin(kind) in (Union, UnionType) else kind


class Edit:
    def __init__(self, world, text):
        path, self.verb, fields = re.fullmatch(r"(\S+) ?(removed|copied|added|) ?(\{.*\}|)", text).groups()
        self.world = world
        self.steps = re.findall(r"(\w+)((?:\[.*?\])*)", path)
        self.fields = yaml.safe_load(re.sub(r"([{ ]\w+)=", r"\1: ", fields))

    def apply(self):
        return self._descend(self.world, self.steps)

    def _descend(self, item, steps):
        if not steps:
            return replace(item, **self._convert_fields(type(item), self.fields))
        (name, selectors), *rest = steps
        part, verb = getattr(item, name), "" if rest else self.verb
        if verb == "added":
            part = (*part, *self._convert(field_types(type(item))[name], [self.fields]))
        elif isinstance(part, tuple):
            indexes = select(part, re.findall(r"\[(.*?)\]", selectors))
            changed = {index: None if verb == "removed" else self._descend(part[index], rest) for index in indexes}
            in_place = (element for element in (dict(enumerate(part)) | changed).values() if element is not None)
            part = (*part, *changed.values()) if verb == "copied" else tuple(in_place)
        else:
            part = self._descend(part, rest)
        return replace(item, **{name: part})

    def _convert_fields(self, kind, fields):
        return {name: self._convert(field_types(kind)[name], value) for name, value in fields.items()}

    def _convert(self, kind, value):
        kind = first_type(kind)
        if isinstance(value, str) and value.startswith("$"):
            return look_up(self.world, value[1:])
        if value is None or get_origin(kind) is Literal:
            return value
        if get_origin(kind) is tuple:
            kinds = get_args(kind)
            return tuple(map(self._convert, kinds[:1] * len(value) if ... in kinds else kinds, value, strict=False))
        if is_dataclass(kind):
            return kind(**self._convert_fields(kind, value))
        if kind is timedelta:
            return timedelta(seconds=value)
        return value if type(value) is kind else kind(value)


def edited(world, edits):
    for text in edits.split("; "):
        world = Edit(world, text).apply()
    return world
