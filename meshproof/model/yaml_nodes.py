"""Inspect a composed YAML document, whose nodes still have their lines and duplicate keys."""

from collections.abc import Iterator

import yaml

KeyPath = tuple[str | int, ...]


def walk(root: yaml.Node) -> Iterator[tuple[KeyPath, yaml.Node, yaml.Node]]:
    """Yield (key path, key node, value node) for each value in a YAML document, visiting aliased nodes once.

    The key node gives the line number. For a list item or the root, it is the value node itself.
    """
    seen: set[int] = set()
    pending: list[tuple[KeyPath, yaml.Node, yaml.Node]] = [((), root, root)]
    while pending:
        location, mark, node = pending.pop()
        if id(node) in seen:
            continue
        seen.add(id(node))
        yield location, mark, node
        if isinstance(node, yaml.MappingNode):
            pending += [((*location, str(key.value)), key, value) for key, value in node.value]
        elif isinstance(node, yaml.SequenceNode):
            pending += [((*location, index), value, value) for index, value in enumerate(node.value)]


def duplicate_keys(root: yaml.Node) -> Iterator[tuple[KeyPath, yaml.Node, int, int]]:
    """Yield (key path, value node, line of the repetition, line of the first use) for each repeated mapping key.

    PyYAML would keep only the last value.
    """
    for location, _, node in walk(root):
        lines: dict[str, int] = {}
        for key, value in node.value if isinstance(node, yaml.MappingNode) else ():
            name, line = str(key.value), key.start_mark.line + 1
            if name in lines and name != "<<":  # a merge key may repeat
                yield (*location, name), value, line, lines[name]
            lines.setdefault(name, line)
