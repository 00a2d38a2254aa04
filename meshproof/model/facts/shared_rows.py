"""Store the tables of many nodes without repeating the rows that they have in common.

Each node has a route to every other node, so a mesh of 1,500 nodes has millions of routes but only thousands of
distinct ones. Nothing is sampled: every node's table can be restored. Small tables stay plain tuples.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence, Set
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import chain, compress
from typing import Any, cast

from meshproof.model.formatting import NodeKey
from meshproof.model.sampling import OnNode

MAX_PLAIN_ROWS = 20_000


@dataclass(frozen=True)
class RowGroup[Row: OnNode]:
    """Table rows that several nodes of a region share. Bit i of the hex bitmap `nodes` is `SharedRows.nodes[i]`.

    The `node` field of each row is empty.
    """

    nodes: str
    rows: tuple[Row, ...]


@dataclass(frozen=True)
class SharedRows[Row: OnNode]:
    """The table rows (such as routes) of all nodes, each stored once with the nodes that have it.

    Iteration restores every row of every node, which takes quadratic time. Use the functions of this module instead.
    """

    nodes: tuple[NodeKey, ...]
    groups: tuple[RowGroup[Row], ...]

    @cached_property
    def members(self) -> Sequence[tuple[NodeKey, ...]]:
        """For each item of `groups`, the nodes that have its rows."""
        bitmaps = (f"{int(group.nodes, 16):b}"[::-1].encode().replace(b"0", b"\0") for group in self.groups)
        return [tuple(compress(self.nodes, bitmap)) for bitmap in bitmaps]

    def __len__(self) -> int:
        return sum(len(group.rows) * len(nodes) for group, nodes in zip(self.groups, self.members, strict=True))

    def __iter__(self) -> Iterator[Row]:
        return (_on_node(row, name) for row, nodes in distinct_rows(self) for _, name in nodes)


type Rows[Row: OnNode] = tuple[Row, ...] | SharedRows[Row]


class RowCollector[Row: OnNode]:
    """Collects per-node tables, such as routes. Above `limit` rows, a row that several nodes have is stored once.

    A node's rows with the same `key`, such as its routes to one prefix, keep their order.
    """

    def __init__(self, key: Callable[[Row], Hashable], limit: int = MAX_PLAIN_ROWS) -> None:
        self._key, self._room = key, limit
        self._plain: list[tuple[Sequence[Row], Sequence[NodeKey]]] = []
        self._bits: dict[NodeKey, int] = {}
        self._shared: dict[Hashable, list[Any]] = {}

    def add(self, rows: Iterable[Row], nodes: Sequence[NodeKey] = ()) -> None:
        """Add the rows of one node or, if `nodes` (all of one region) are given, rows that each of those nodes has."""
        table = list(rows)
        if table:
            self._plain.append((table, nodes or [(table[0].region, table[0].node)]))
            self._room -= len(table) * max(1, len(nodes))
        while self._room < 0 and self._plain:
            self._share(*self._plain.pop(0))

    def _share(self, table: Sequence[Row], nodes: Sequence[NodeKey]) -> None:
        bitmap = sum(self._bits.setdefault(node, 1 << len(self._bits)) for node in nodes)
        seen: Counter[Hashable] = Counter()
        for row in table:
            seen[key := self._key(row)] += 1
            entry = self._shared.setdefault((seen[key], *{**vars(row), "node": ""}.values()), [seen[key], 0, row])
            entry[1] |= bitmap

    def rows(self) -> Rows[Row]:
        """Return the rows of all tables that were added, as `SharedRows` if they exceed the limit."""
        if self._room >= 0:
            return tuple(_on_node(row, name) for table, nodes in self._plain for _, name in nodes for row in table)
        groups: defaultdict[tuple[int, int], list[Row]] = defaultdict(list)
        for rank, bitmap, row in sorted(self._shared.values(), key=lambda entry: entry[0]):
            groups[rank, bitmap].append(_on_node(row, ""))
        shared = (RowGroup(f"{bitmap:x}", tuple(rows)) for (_, bitmap), rows in groups.items())
        return SharedRows(tuple(self._bits), tuple(shared))


def distinct_rows[Row: OnNode](rows: Rows[Row]) -> Iterator[tuple[Row, Sequence[NodeKey]]]:
    """Yield each row with the nodes that have it. The row's own `node` may be empty."""
    if isinstance(rows, SharedRows):
        return ((row, nodes) for group, nodes in zip(rows.groups, rows.members, strict=True) for row in group.rows)
    return ((row, ((row.region, row.node),)) for row in rows)


def reporting_nodes[Row: OnNode](rows: Rows[Row]) -> set[NodeKey]:
    """Return the nodes that have a row."""
    return set(rows.nodes) if isinstance(rows, SharedRows) else {(row.region, row.node) for row in rows}


def node_tables[Row: OnNode, Table](
    rows: Rows[Row], build: Callable[[list[Row]], Table], relevant: Callable[[Row], bool] = lambda _row: True
) -> dict[NodeKey, Table]:
    """Return, for each node that has a row, the result of calling `build` with that node's rows.

    If `rows` is a `SharedRows`, `build` gets only the `relevant` rows, and nodes with the same relevant rows share one
    result object.
    """
    if not isinstance(rows, SharedRows):
        plain: defaultdict[NodeKey, list[Row]] = defaultdict(list)
        for row in rows:
            plain[row.region, row.node].append(row)
        return {node: build(table) for node, table in plain.items()}
    kept = [list(filter(relevant, group.rows)) for group in rows.groups]
    indexes: dict[NodeKey, list[int]] = {node: [] for node in rows.nodes}
    for index, nodes in enumerate(rows.members):
        for node in nodes if kept[index] else ():
            indexes[node].append(index)
    built: dict[tuple[int, ...], Table] = {}
    for groups in set(map(tuple, indexes.values())):
        built[groups] = build([row for index in groups for row in kept[index]])
    return {node: built[tuple(groups)] for node, groups in indexes.items()}


def equivalent_nodes(nodes: Iterable[NodeKey], *tables: dict[NodeKey, Any]) -> list[list[NodeKey]]:
    """Group the nodes of each region that have the same table object in every one of `tables` (see `node_tables`).

    A check then needs to evaluate only one node per group. Nodes that are not in `tables[0]` are left out.
    """
    groups: defaultdict[Hashable, list[NodeKey]] = defaultdict(list)
    for node in nodes:
        if node in tables[0]:
            groups[node[0], *(id(table.get(node)) for table in tables)].append(node)
    return list(groups.values())


def changed_rows[Row: OnNode](
    old: Rows[Row],
    new: Rows[Row],
    key: Callable[[Row], Hashable],
    relevant: Callable[[Row], bool],
    ignored: Set[NodeKey],
) -> tuple[tuple[Row, ...], tuple[Row, ...]]:
    """Compare two tables by node and `key`, and return (rows of `old`, rows of `new`) where they differ.

    Rows that are not `relevant`, and those of the `ignored` nodes, are left out.
    """
    holders: defaultdict[Hashable, defaultdict[Row, tuple[list[Sequence[NodeKey]], ...]]]
    holders = defaultdict(lambda: defaultdict(lambda: ([], [])))
    for side, rows in enumerate((old, new)):
        for row, nodes in distinct_rows(rows):
            if relevant(row):
                holders[row.region, key(row)][_on_node(row, "")][side].append(nodes)
    changed: tuple[list[Row], list[Row]] = [], []
    for variants in holders.values():
        differing = (set(chain(*a)).symmetric_difference(chain(*b)) for a, b in variants.values() if a != b)
        if affected := set[NodeKey]().union(*differing).difference(ignored):
            for row, sides in variants.items():
                for table, groups in zip(changed, sides, strict=True):
                    table += (_on_node(row, name) for _, name in sorted(affected.intersection(chain(*groups))))
    return tuple(changed[0]), tuple(changed[1])


def _on_node[Row: OnNode](row: Row, name: str) -> Row:
    return row if row.node == name else cast(Row, replace(cast(Any, row), node=name))
