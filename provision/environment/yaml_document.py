"""Parse YAML with line numbers, rejecting duplicate keys and embedded secrets."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

from meshproof.model.yaml_nodes import duplicate_keys, walk
from meshproof.provision.environment.errors import EnvironmentFileError, Location, Problem, format_value

SAMPLE = "name:, cni: and regions:; `meshproof init` drafts a file"

_SECRET_KEY = re.compile(
    r"^(.*[-_])?(token|password|passwd|passphrase|secret|secret[-_]?key|access[-_]?key|api[-_]?key|private[-_]?key"
    r"|client[-_]key[-_]data|client[-_]certificate[-_]data|credentials?)$",
    re.IGNORECASE,
)
_SECRET_VALUES = (
    (re.compile(r"-----BEGIN [A-Z ]*PRIVATE KEY-----"), "a private key"),
    (re.compile(r"\beyJ[\w-]{8,}\.[\w-]{8,}\.[\w-]{8,}"), "a token (JWT)"),
    (re.compile(r"\b(AKIA|ASIA)[A-Z0-9]{16}\b"), "an AWS access key"),
    (re.compile(r"\w+://[^/\s:@]+:[^/\s@]+@"), "a password in a URL"),
)
_SECRET_HOMES = {
    "database": "name a file in database.access.password_file or database.access.key",
    "ssh": "name a key file in ssh.identity_file",
    "outside": "let the command read its own key file",
    "addons": "name a file in addons.license_file or addons.values",
    "probes": "name a Secret of the cluster in probes.pull_secret",
    **dict.fromkeys(("provider", "outages", "underlay"), "cloud credentials come from AWS_PROFILE or `az login`"),
}
"""Where a credential belongs instead, by section."""
_NOT_SECRET = frozenset({"pull_secret", "node_secret", "client_secret"})


@dataclass(frozen=True)
class YamlDocument:
    """A parsed YAML file. `root` is the node tree of `data`, kept for line numbers."""

    path: Path
    data: dict[Any, Any]
    root: yaml.MappingNode

    def line(self, location: Location) -> int:
        """Return the 1-based line of a value, or of its nearest ancestor if it is absent."""
        node: yaml.Node = self.root
        line = node.start_mark.line
        for part in location:
            child = _child(node, part)
            if child is None:
                break
            mark, node = child
            line = mark.start_mark.line
        return line + 1


class _Loader(yaml.SafeLoader):
    """A YAML loader that leaves an impossible date as text, because PyYAML's ValueError has no line number."""


def _timestamp(loader: _Loader, node: yaml.ScalarNode) -> object:
    try:
        return loader.construct_yaml_timestamp(node)
    except ValueError:
        return node.value


_Loader.add_constructor("tag:yaml.org,2002:timestamp", _timestamp)


def read_yaml(path: Path, *, sample: str = SAMPLE) -> YamlDocument:
    """Parse a YAML or JSON file with one top-level mapping. `sample` describes the expected content in errors.

    Raises:
        EnvironmentFileError: the file is unreadable or malformed, or has a duplicate key or a secret.
    """
    text = _read_text(path)
    loader = _Loader(text)
    try:
        root = loader.get_single_node()
        if root is None:
            raise EnvironmentFileError(path, [Problem((), "is empty", sample)])
        if not isinstance(root, yaml.MappingNode):
            raise EnvironmentFileError(
                path,
                [Problem((), "is not a mapping", f"a mapping, like {sample}", _quote(text[:40], text), 1)],
            )
        if _child(root, "contexts") and _child(root, "clusters"):
            advice = f"an environment file; `meshproof init --kubeconfig {path} --context A --context B` drafts one"
            raise EnvironmentFileError(path, [Problem((), "is a kubeconfig", advice)])
        if _child(root, "apiVersion"):
            raise EnvironmentFileError(path, [Problem((), "is a Kubernetes manifest", sample)])
        # Check for secrets first, so that no other error can quote one.
        if problems := list(_find_secrets(root)) or list(_find_duplicate_keys(root)):
            raise EnvironmentFileError(path, problems)
        return YamlDocument(path, loader.construct_document(root), root)
    except yaml.YAMLError as error:
        raise EnvironmentFileError(path, [_syntax_problem(error, text)]) from None
    finally:
        loader.dispose()


def _read_text(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8")
    except UnicodeDecodeError as error:
        line = path.read_bytes()[: error.start].count(b"\n") + 1
        raise EnvironmentFileError(
            path, [Problem((), "is not UTF-8 text", "a YAML file saved as UTF-8", line=line)]
        ) from None
    except OSError as error:
        raise EnvironmentFileError(
            path, [Problem((), f"cannot be read: {error.strerror}", "a readable YAML file")]
        ) from None


def _syntax_problem(error: yaml.YAMLError, text: str) -> Problem:
    mark = getattr(error, "problem_mark", None) or getattr(error, "context_mark", None)
    problem = getattr(error, "problem", None) or str(error).splitlines()[0]
    number = mark.line if mark else 0
    source = text.splitlines()[number : number + 1]
    line = source[0] if source else ""
    if "\t" in line[: len(line) - len(line.lstrip())]:
        return Problem(
            (), "is indented with a tab", "spaces; YAML allows no tabs there", _quote(line, text), number + 1
        )
    if "single document" in (getattr(error, "context", None) or ""):
        return Problem((), "holds more than one document", "one, without a line of ---", _quote(line, text), number + 1)
    if "could not determine a constructor" in problem:
        return Problem((), "has a YAML tag", "plain text, numbers, lists and mappings", _quote(line, text), number + 1)
    hint = "consistent indentation, closed brackets, and a space after each ':' and '-'"
    return Problem((), f"is not YAML: {problem}", hint, _quote(line, text), number + 1)


def _quote(excerpt: str, text: str) -> str:
    """Return an excerpt of a malformed file for an error message; a placeholder if the file may hold a secret.

    All of the excerpt is hidden, because a secret's extent is unknown in a file that cannot be parsed.
    """
    keys = set(re.findall(r"([\w-]+)[\"']?\s*[:=]", text)) | set(re.findall(r"[\w-]+", excerpt))
    has_value = any(pattern.search(text) for pattern, _ in _SECRET_VALUES)
    # Any argument of outside.command can be a password.
    outside = re.search(r"(?m)^outside:.*(?:\n(?!\w+:).*)*", text)
    has_command = bool(outside and excerpt.strip() and excerpt.strip() in outside[0]) or "sshpass" in excerpt
    if any(map(_SECRET_KEY.match, keys - _NOT_SECRET)) or has_value or has_command:
        return "(hidden: the file may hold a secret)"
    return format_value(excerpt)


def _child(node: yaml.Node, part: str | int) -> tuple[yaml.Node, yaml.Node] | None:
    """Look up a key or index in a YAML node, and return (key node, value node); None if it is absent.

    The key node gives the line number. For a list item, both are the item's node.
    """
    if isinstance(node, yaml.SequenceNode) and isinstance(part, int) and part < len(node.value):
        return node.value[part], node.value[part]
    if isinstance(node, yaml.MappingNode):
        # Merged keys (<<) come first in the list, so the last occurrence wins.
        for key, value in reversed(node.value):
            if isinstance(key, yaml.ScalarNode) and key.value == str(part):
                return key, value
    return None


def _find_secrets(root: yaml.MappingNode) -> Iterator[Problem]:
    for location, mark, node in walk(root):
        if not isinstance(node, yaml.ScalarNode):
            continue
        home = _SECRET_HOMES.get(str(location[0]), "cluster credentials belong in the kubeconfig")
        advice = f"no secret: {home}; rotate this one if the file was shared"
        hidden = f"(hidden, {len(node.value)} characters)"
        line = mark.start_mark.line + 1
        secret_type = next((what for pattern, what in _SECRET_VALUES if pattern.search(node.value)), None)
        if secret_type:
            yield Problem(location, f"holds {secret_type}", advice, hidden, line)
        elif location and str(location[-1]) not in _NOT_SECRET and _SECRET_KEY.match(str(location[-1])):
            yield Problem(location, "is a secret", advice, hidden, line)


def _find_duplicate_keys(root: yaml.MappingNode) -> Iterator[Problem]:
    for location, value, line, first in duplicate_keys(root):
        source = value.value if isinstance(value, yaml.ScalarNode) else None
        yield Problem(location, "is a duplicate key", f"once; the first is on line {first}", source, line)
