"""Report validation errors of the environment file with file, line, field, value and expected value."""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, is_dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any, get_args, get_type_hints

from pydantic_core import ErrorDetails

from meshproof.model.section import InvalidValueError, Section, keys
from meshproof.model.suggestions import closest_match
from meshproof.provision.environment.sections.provider import PROVIDER_KINDS
from meshproof.provision.errors import ProvisionError

Location = tuple[str | int, ...]
"""Keys and indexes from the document root to a value: ("regions", 1, "pod_cidr")."""

MAX_VALUE_LENGTH = 80
GUIDE = '"Environment file" in the manual'


@dataclass(frozen=True)
class Problem:
    """One validation error.

    Attributes:
        location: the keys and indexes that lead to the invalid field; empty for an error of the entire file.
        what: the predicate that follows the field's name ("is missing").
        advice: the expected value.
        value: the offending value; None if it is absent or must not be shown.
        line: 1-based; 0 if unknown.
        region: the name of the region whose index is in `location`.
    """

    location: Location
    what: str
    advice: str
    value: str | None = None
    line: int = 0
    region: str | None = None

    @property
    def field(self) -> str:
        """The location in dotted notation: regions[1].pod_cidr."""
        text = ""
        for part in self.location:
            text += f"[{part}]" if isinstance(part, int) else f".{part}" if text else part
        return text

    def render(self, path: Path) -> str:
        """Format the error as a `FILE:LINE:` headline with labelled details."""
        position = f"{path}:{self.line}" if self.line else str(path)
        field = self.field and f"{self.field} ({self.region}) " if self.region else self.field and f"{self.field} "
        lines = [f"{position}: {field}{self.what}"]
        if self.value is not None:
            lines.append(f"  value     {self.value}")
        lines.append(f"  expected  {self.advice}")
        return "\n".join(lines)


class EnvironmentFileError(ProvisionError):
    """An environment file, or a file that it references, is invalid.

    Attributes:
        problems: all errors, in line order.
        guide: the reference page for the file's keys.
    """

    def __init__(self, path: Path, problems: Iterable[Problem], *, guide: str = GUIDE) -> None:
        self.path = path
        self.guide = guide
        self.problems = tuple(sorted(problems, key=lambda problem: problem.line))
        first = self.problems[0]
        super().__init__(
            f"{first.field} {first.what}".strip(),
            where=f"{path}:{first.line}" if first.line else str(path),
            expected=first.advice,
            observed=first.value or "",
        )

    def __str__(self) -> str:
        """List the errors, and their count if there are several."""
        lines = [problem.render(self.path) for problem in self.problems]
        if len(lines) > 1:
            lines.append(f"{len(lines)} errors in {self.path}; {self.guide} explains every key")
        return "\n".join(lines)


def format_value(value: Any) -> str:
    """Format a YAML value as one line, truncated to `MAX_VALUE_LENGTH` characters."""
    text = "(empty)" if value is None else str(value).lower() if isinstance(value, bool) else str(value)
    line = " ".join(text.split())
    return line if len(line) <= MAX_VALUE_LENGTH else f"{line[: MAX_VALUE_LENGTH - 3]}..."


def one_of(word: str, known: Collection[str]) -> str:
    """Return the text "one of a, b" for the `known` choices, led by the closest match to `word` if there is one."""
    suggestion = closest_match(word, known)
    choice = f"one of {', '.join(known)}" if known else "no value: none are defined"
    return f"{suggestion}? ({choice})" if suggestion else choice


def problem_from_pydantic(error: ErrorDetails, model: type[Section]) -> Problem:
    """Convert an error from pydantic's validation of `model` to a `Problem`."""
    location = _without_tags(error["loc"])
    if error["type"] == "union_tag_invalid":
        return Problem(
            (*location, "kind"), *_not_one_of(error["ctx"]["tag"], list(PROVIDER_KINDS)), error["ctx"]["tag"]
        )
    what, advice = _describe(error, error["loc"], model)
    may_be_secret = location[:1] == ("outside",) and location[1:] != ("address",)  # a command can hold a password
    is_shown = error["type"] != "missing" and not may_be_secret
    return Problem(location, what, advice, format_value(error["input"]) if is_shown else None)


def _describe(error: ErrorDetails, location: Location, model: type[Section]) -> tuple[str, str]:
    kind, context = error["type"], error.get("ctx", {})
    match kind:
        case "value_error" if isinstance(invalid := context["error"], InvalidValueError):
            return invalid.what, invalid.advice
        case "unexpected_keyword_argument" if location == ("database", "must_survive"):
            what = "was removed: every database must survive the loss of a region"
            return what, "no such key; list the databases that need not survive in database.single_region"
        case "unexpected_keyword_argument":
            return _unknown_key(str(location[-1]), list(keys(_model_at(model, location[:-1]))))
        case "missing":
            about = keys(_model_at(model, location[:-1]))[str(location[-1])].metadata
            sample = f", like {location[-1]}: {about['examples'][0]}" if about.get("examples") else ""
            return "is missing", about.get("description", "a value") + sample
        case "enum" | "literal_error":
            return _not_one_of(error["input"], context["expected"].replace("'", "").replace(" or ", ", ").split(", "))
        case "union_tag_not_found":
            return "has no kind", f"kind: {' or kind: '.join(PROVIDER_KINDS)}"
        case _:
            return _TYPE_ERRORS.get(kind, (error["msg"], 'see "Environment file" in the manual'))


_TYPE_ERRORS = {
    "string_type": ("is not a string", 'a quoted string, like "1"'),
    "tuple_type": ("is not a list", "a list, like [a, b]"),
    "dict_type": ("is not a mapping", "a mapping, like key: value"),
    "dataclass_type": ("is not a mapping", "a mapping, like key: value"),
    "model_attributes_type": ("is not a mapping", " or ".join(f"{{kind: {kind}}}" for kind in PROVIDER_KINDS)),
    "invalid_key": ("is not a valid key", 'a string key, like "1"'),
    "recursion_loop": ("contains itself", "a value without a recursive YAML alias"),
}


def _unknown_key(key: str, known: Sequence[str]) -> tuple[str, str]:
    suggestion = closest_match(key.replace("-", "_"), known)
    return "is an unknown key", f"{suggestion}?" if suggestion else f"one of {', '.join(known)}"


def _not_one_of(value: Any, known: Sequence[str]) -> tuple[str, str]:
    return "is not a known choice", one_of(str(value), known) if len(known) > 1 else known[0]


def _without_tags(location: Location) -> Location:
    """Return a validation error's location without the provider kind, which pydantic inserts after "provider"."""
    if len(location) > 1 and location[0] == "provider" and location[1] in PROVIDER_KINDS:
        return (location[0], *location[2:])
    return location


def _model_at(model: type[Section], location: Location) -> type[Section]:
    for part, following in pairwise((*location, "")):
        if (key := keys(model).get(str(part))) and (models := _models_in(get_type_hints(model)[key.name])):
            model = next((candidate for candidate in models if following in _tags(candidate)), models[-1])
    return model


def _tags(model: type[Section]) -> tuple[str, ...]:
    """Return the values of `kind` that select this model in a union."""
    return get_args(get_type_hints(model).get("kind"))


def _models_in(annotation: Any) -> list[Any]:
    """Return the models nested in a type annotation, outermost first."""
    if isinstance(annotation, type) and is_dataclass(annotation):
        return [annotation]
    return [model for part in get_args(annotation) for model in _models_in(part)]
