"""Parse the linter's input: manifests with the line number of every field, and the pods of `--endpoints`."""

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import islice
from typing import Any

import yaml
from yaml.composer import ComposerError
from yaml.constructor import SafeConstructor

from meshproof.analysis.policy.lint.findings import LintFinding, create_finding
from meshproof.analysis.policy.model import Endpoint, EndpointKind, FieldPath, Protocol
from meshproof.analysis.policy.read import ApiObject

_LOADER: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_CALICOCTL = "projectcalico.org/v3"
"""The API version for which calicoctl accepts a bare YAML list of objects; kubectl does not."""

_TEMPLATE = re.compile(r"{{.*}}")
_YAML_REMEDIES = {
    "mapping values are not allowed": "check the indentation, and quote strings that contain a colon",
    r"\btab\b|'\\t'": "indent with spaces, not tabs",
    "<block end>|expected key|expected '-'": "check the indentation",
    "expected ':'": "add a colon and a space after the key",
    "cannot start any token": "quote strings that start with this character",
}
"""Remedies by pattern of the YAML parser's error message."""

_TERMINAL_PHASES = ("Succeeded", "Failed")


@dataclass(frozen=True)
class PolicyManifest:
    """One object in a manifest file.

    Attributes:
        lines: the 1-based line number of each field and list item.
        duplicates: paths of duplicate keys; parsers keep the last value.
    """

    file: str
    document: Mapping[str, Any]
    lines: Mapping[FieldPath, int]
    duplicates: tuple[FieldPath, ...] = ()

    @property
    def object(self) -> ApiObject:
        """The manifest as an API object."""
        return ApiObject("", self.document, f"{self.file}:{self.line()}")

    @property
    def title(self) -> str:
        """The display name: "KIND [NAMESPACE/]NAME"."""
        api_object = self.object
        namespace = api_object.metadata.get("namespace")
        return f"{api_object.kind or 'object'} {f'{namespace}/' if namespace else ''}{api_object.name or '(no name)'}"

    def line(self, *path: str | int) -> int:
        """Return the line of a field or, if it is absent, of its nearest ancestor."""
        for length in range(len(path), -1, -1):
            if (line := self.lines.get(path[:length])) is not None:
                return line
        return 1


@dataclass
class _SourceMap:
    """The line numbers and duplicate keys of a YAML document."""

    lines: dict[FieldPath, int] = field(default_factory=dict)
    duplicates: list[FieldPath] = field(default_factory=list)

    def walk(self, node: yaml.Node, path: FieldPath) -> None:
        self.lines.setdefault(path, node.start_mark.line + 1)
        if isinstance(node, yaml.MappingNode):
            seen = set()
            for key, value in node.value:
                child_path = (*path, str(key.value))
                self.lines[child_path] = key.start_mark.line + 1
                if child_path in seen:
                    self.duplicates.append(child_path)
                seen.add(child_path)
                self.walk(value, child_path)
        elif isinstance(node, yaml.SequenceNode):
            for index, value in enumerate(node.value):
                self.walk(value, (*path, index))


def read_manifests(file: str, text: str) -> Iterator[PolicyManifest | LintFinding]:
    """Yield the objects in a multi-document YAML or JSON text, expanding Lists, and a finding for malformed input."""
    try:
        for node in _documents(text):
            source_map = _SourceMap()
            source_map.walk(node, ())
            yield from _objects(file, SafeConstructor().construct_document(node), source_map)
    except yaml.YAMLError as error:
        yield _syntax_finding(file, text, error)


class _RedefiningLoader(yaml.SafeLoader):
    """Allows redefining an anchor, as YAML 1.2.2 (3.2.2.2) and Go's parsers do and PyYAML does not."""

    def compose_node(self, parent: yaml.Node | None, index: yaml.Node | int | None) -> yaml.Node:
        event = self.peek_event()  # type: ignore[no-untyped-call]
        if not isinstance(event, yaml.AliasEvent):
            self.anchors.pop(event.anchor, None)
        return super().compose_node(parent, index)


def _documents(text: str) -> Iterator[yaml.Node]:
    """Yield each YAML document's node tree, from the faster libyaml or, once that rejects a document, from Python."""
    done = 0
    try:
        for node in yaml.compose_all(text, _LOADER):
            yield node
            done += 1
    except ComposerError:
        yield from islice(yaml.compose_all(text, _RedefiningLoader), done, None)


def _syntax_finding(file: str, text: str, error: yaml.YAMLError) -> LintFinding:
    mark = getattr(error, "problem_mark", None) or getattr(error, "context_mark", None)
    line = min(mark.line, text.rstrip().count("\n")) + 1 if mark else 1
    if _TEMPLATE.search(text):
        result = create_finding("not-yaml", file, line, "", "the file is an unrendered template")
        return replace(result, remedy="render it first: `helm template CHART | meshproof policy lint -`")
    problem = str(getattr(error, "problem", None) or error)
    result = create_finding("not-yaml", file, line, "", f"invalid YAML: {problem}")
    return replace(
        result, remedy=next((hint for pattern, hint in _YAML_REMEDIES.items() if re.search(pattern, problem)), "")
    )


def _is_object(item: Any) -> bool:
    return isinstance(item, Mapping) and "kind" in item


def _objects(file: str, document: Any, source_map: _SourceMap) -> Iterator[PolicyManifest | LintFinding]:
    if document is None or (isinstance(document, list) and not any(map(_is_object, document))):
        return  # empty, or an unrelated list such as a JSON patch
    if isinstance(document, list) and all(
        _is_object(member) and member.get("apiVersion") == _CALICOCTL for member in document
    ):
        yield from _items(file, document, source_map, ())
        return
    if not isinstance(document, Mapping):
        yield create_finding(
            "no-object", file, source_map.lines[()], "", "not a Kubernetes object: no apiVersion or kind"
        )
        return
    items = document.get("items")
    if not (str(document.get("kind", "")).endswith("List") and isinstance(items, list)):
        yield PolicyManifest(file, document, source_map.lines, tuple(source_map.duplicates))
        return
    yield from _items(file, items, source_map, ("items",))


def _items(
    file: str, items: list[Any], source_map: _SourceMap, parent: FieldPath
) -> Iterator[PolicyManifest | LintFinding]:
    for index, item in enumerate(items):
        prefix, depth = (*parent, index), len(parent) + 1
        inner = _SourceMap(
            {path[depth:]: line for path, line in source_map.lines.items() if path[:depth] == prefix},
            [path[depth:] for path in source_map.duplicates if path[:depth] == prefix],
        )
        yield from _objects(file, item, inner)


class InventoryError(ValueError):
    """The pod list given to the linter with `--endpoints` cannot be parsed or contains no pods."""


@dataclass(frozen=True)
class PodInventory:
    """The pods, and the labels of their namespaces and service accounts, against which manifests are linted.

    The labels are keyed as in `PolicySnapshot`. The cluster name is "", as it is for manifests.
    """

    endpoints: tuple[Endpoint, ...] = ()
    namespaces: Mapping[tuple[str, str], Mapping[str, str]] = field(default_factory=dict)
    service_accounts: Mapping[tuple[str, str, str], Mapping[str, str]] = field(default_factory=dict)


def read_inventory(text: str) -> PodInventory:
    """Parse the pods, namespaces and service accounts in a YAML or JSON text.

    Raises:
        InventoryError: the text is malformed or has no active pod with an IPv4 address.
    """
    objects = list(_listed_objects(_parse_documents(text)))
    try:
        pods = tuple(
            endpoint for resource in objects if resource.get("kind") == "Pod" for endpoint in _endpoint(resource)
        )
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise InventoryError(f"a pod has a malformed address or port: {error}") from error
    if not pods:
        raise InventoryError("no pods found; use `kubectl get pods,namespaces,serviceaccounts -A -o json`")
    return PodInventory(
        endpoints=pods,
        namespaces={
            ("", _name(resource)): _labels(resource) for resource in objects if resource.get("kind") == "Namespace"
        },
        service_accounts={
            ("", str(resource["metadata"].get("namespace", "")), _name(resource)): _labels(resource)
            for resource in objects
            if resource.get("kind") == "ServiceAccount"
        },
    )


def _parse_documents(text: str) -> list[Any]:
    try:
        if text.lstrip().startswith("{"):
            return [json.loads(text)]
        return list(yaml.load_all(text, Loader=getattr(yaml, "CSafeLoader", yaml.SafeLoader)))
    except (ValueError, yaml.YAMLError) as error:
        raise InventoryError(f"invalid YAML or JSON: {error}") from error


def _listed_objects(documents: list[Any]) -> Iterator[Mapping[str, Any]]:
    for document in documents:
        if isinstance(document, Mapping) and isinstance(document.get("items"), list):
            yield from _listed_objects(document["items"])
        elif isinstance(document, Mapping) and isinstance(document.get("metadata"), Mapping):
            yield document


def _endpoint(pod: Mapping[str, Any]) -> Iterator[Endpoint]:
    """Yield the pod's endpoint unless the pod has terminated or has no IPv4 address."""
    spec, status = pod.get("spec") or {}, pod.get("status") or {}
    if status.get("phase") in _TERMINAL_PHASES or not status.get("podIP"):
        return
    addresses = [ip_address(status["podIP"]), *(ip_address(entry["ip"]) for entry in status.get("podIPs") or ())]
    if address := next((address for address in addresses if isinstance(address, IPv4Address)), None):
        yield Endpoint(
            name=_name(pod),
            kind=EndpointKind.HOST_POD if spec.get("hostNetwork") else EndpointKind.POD,
            address=address,
            ipv6_address=next((address for address in addresses if isinstance(address, IPv6Address)), None),
            namespace=str(pod["metadata"].get("namespace") or "default"),
            node=str(spec.get("nodeName") or ""),
            service_account=str(spec.get("serviceAccountName") or ""),
            labels=_labels(pod),
            ports=tuple(
                (str(port["name"]), Protocol(port.get("protocol") or "TCP"), int(port["containerPort"]))
                for container in spec.get("containers") or ()
                for port in container.get("ports") or ()
                if port.get("name")
            ),
        )


def _name(document: Mapping[str, Any]) -> str:
    return str(document["metadata"].get("name", ""))


def _labels(document: Mapping[str, Any]) -> dict[str, str]:
    return {key: str(value) for key, value in (document["metadata"].get("labels") or {}).items()}
