"""YAML and JSON files as Kubernetes objects that remember the line of every field."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import Any

import yaml
from yaml.composer import ComposerError
from yaml.constructor import SafeConstructor

from analysis.policy.field_path import FieldPath
from analysis.policy.lint.findings import Finding, finding
from analysis.policy.read import ApiObject

_LOADER: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_CALICOCTL = "projectcalico.org/v3"
"""calicoctl takes a bare list of such objects; kubectl takes no bare list."""

_TEMPLATE = re.compile(r"{{.*}}")
_MEANINGS = {
    "mapping values are not allowed": "a colon stands where none may: the line is indented otherwise than its "
    "neighbours, or a text with a colon in it needs quotes",
    r"\btab\b|'\\t'": "YAML is indented with blanks, never with tabs",
    "<block end>|expected key|expected '-'": "the line is indented otherwise than those that it belongs to",
    "expected ':'": "a field needs a colon, and a blank after it",
    "cannot start any token": "a text that begins with such a character needs quotes",
}
"""What YAML's readers complain of, and what is mostly behind it."""


@dataclass(frozen=True)
class Manifest:
    """An object of a file.

    Attributes:
        lines: of its fields, counted from 1; those of a list's entries too.
        twice: fields that are written twice in the same place, of which readers keep the last.
    """

    file: str
    document: Mapping[str, Any]
    lines: Mapping[FieldPath, int]
    twice: tuple[FieldPath, ...] = ()

    @property
    def object(self) -> ApiObject:
        """It as an object of an API."""
        return ApiObject("", self.document, f"{self.file}:{self.line()}")

    @property
    def title(self) -> str:
        """Its kind and name, as a reader knows it."""
        read = self.object
        namespace = read.metadata.get("namespace")
        return f"{read.kind or 'object'} {f'{namespace}/' if namespace else ''}{read.name or '(no name)'}"

    def line(self, *path: str | int) -> int:
        """The line of a field, or of the nearest one around it."""
        for length in range(len(path), -1, -1):
            if (line := self.lines.get(path[:length])) is not None:
                return line
        return 1


@dataclass
class _Marks:
    """What a walk over the nodes of a document collects."""

    lines: dict[FieldPath, int] = field(default_factory=dict)
    twice: list[FieldPath] = field(default_factory=list)

    def walk(self, node: yaml.Node, path: FieldPath) -> None:
        self.lines.setdefault(path, node.start_mark.line + 1)
        if isinstance(node, yaml.MappingNode):
            seen = set()
            for key, value in node.value:
                inner = (*path, str(key.value))
                self.lines[inner] = key.start_mark.line + 1
                if inner in seen:
                    self.twice.append(inner)
                seen.add(inner)
                self.walk(value, inner)
        elif isinstance(node, yaml.SequenceNode):
            for number, value in enumerate(node.value):
                self.walk(value, (*path, number))


def read_manifests(file: str, text: str) -> Iterator[Manifest | Finding]:
    """The objects of a file, those in Lists one by one; a finding for what is no object.

    Args:
        file: its name, for findings.
        text: what is in it: YAML of one or many documents, or JSON.
    """
    try:
        for node in _documents(text):
            marks = _Marks()
            marks.walk(node, ())
            yield from _objects(file, SafeConstructor().construct_document(node), marks)
    except yaml.YAMLError as error:
        yield _unreadable(file, text, error)


class _RedefiningLoader(yaml.SafeLoader):
    """Lets an anchor be defined again, as YAML 1.2.2 (3.2.2.2) and Go's parsers do and PyYAML does not."""

    def compose_node(self, parent: yaml.Node | None, index: int) -> yaml.Node | None:
        event = self.peek_event()  # type: ignore[no-untyped-call]
        if not isinstance(event, yaml.AliasEvent):
            self.anchors.pop(event.anchor, None)
        return super().compose_node(parent, index)


def _documents(text: str) -> Iterator[yaml.Node]:
    """By libyaml, which is much faster, up to the first document that it cannot compose."""
    done = 0
    try:
        for node in yaml.compose_all(text, _LOADER):
            yield node
            done += 1
    except ComposerError:
        yield from islice(yaml.compose_all(text, _RedefiningLoader), done, None)


def _unreadable(file: str, text: str, error: yaml.YAMLError) -> Finding:
    """What keeps a text from being YAML: where its reader stopped, and what is mostly behind that."""
    mark = getattr(error, "problem_mark", None) or getattr(error, "context_mark", None)
    line = min(mark.line, text.rstrip().count("\n")) + 1 if mark else 1
    if _TEMPLATE.search(text):
        found = finding("not-yaml", file, line, "", "this is a template, and no manifest yet")
        return replace(found, remedy="lint what it makes: `helm template CHART | meshproof policy lint -`")
    problem = str(getattr(error, "problem", None) or error)
    found = finding("not-yaml", file, line, "", f"this cannot be read as YAML: {problem}")
    return replace(found, remedy=next((told for words, told in _MEANINGS.items() if re.search(words, problem)), ""))


def _is_object(item: Any) -> bool:
    return isinstance(item, Mapping) and "kind" in item


def _objects(file: str, document: Any, marks: _Marks) -> Iterator[Manifest | Finding]:
    if document is None or (isinstance(document, list) and not any(map(_is_object, document))):
        return  # nothing, or a list of something else: patches, steps of a pipeline
    if isinstance(document, list) and all(
        _is_object(each) and each.get("apiVersion") == _CALICOCTL for each in document
    ):
        yield from _items(file, document, marks, ())
        return
    if not isinstance(document, Mapping):
        yield finding("no-object", file, marks.lines[()], "", "this is no Kubernetes object: no apiVersion, no kind")
        return
    items = document.get("items")
    if not (str(document.get("kind", "")).endswith("List") and isinstance(items, list)):
        yield Manifest(file, document, marks.lines, tuple(marks.twice))
        return
    yield from _items(file, items, marks, ("items",))


def _items(file: str, items: list[Any], marks: _Marks, at: FieldPath) -> Iterator[Manifest | Finding]:
    for number, item in enumerate(items):
        prefix, depth = (*at, number), len(at) + 1
        inner = _Marks(
            {path[depth:]: line for path, line in marks.lines.items() if path[:depth] == prefix},
            [path[depth:] for path in marks.twice if path[:depth] == prefix],
        )
        yield from _objects(file, item, inner)
