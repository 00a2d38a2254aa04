"""Decide which port scans may cover all ports without filling a node's connection table.

Between two pods of one node, netfilter drops a denied SYN before it confirms the conntrack entry. Every other scan can
leave an entry per port. A full netfilter table drops new connections, and a full BPF map evicts established ones.
"""

import threading
from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from meshproof.model.facts import Conntrack, ConntrackTable, Gap, Participant, Policies
from meshproof.model.facts.policy import INGRESS_SCANS, ScanWidth
from meshproof.model.facts.quality import MAX_TABLE_USE, DataPlane
from meshproof.model.formatting import NodeKey
from meshproof.model.values import LAST_PORT
from meshproof.probes.observers.data_plane import read_data_planes
from meshproof.probes.observers.reachability.conntrack import observe_conntrack
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbeSet

SYN_SENT_TIMEOUT_S = 120
"""How long netfilter tracks an unanswered SYN by default. Cilium keeps it until its next garbage collection."""


@dataclass
class ScanBudget:
    """The free conntrack capacity, which decides whether a port scan may cover all ports or a sample. Thread-safe.

    Attributes:
        conntrack: the nodes' conntrack tables before the first scan.
        logging_regions: the regions with a policy that logs packets.
        rounds: how often the run may have scanned, including this time. Cilium's count can predate the earlier scans.
        gaps: failed requests, which may have narrowed a scan.
        degraded: the database is degraded, so no scan covers all ports.
    """

    width: ScanWidth
    data_planes: Mapping[NodeKey, DataPlane] = field(default_factory=dict)
    conntrack: Conntrack = field(default_factory=Conntrack)
    logging_regions: Collection[str] = ()
    rounds: int = 1
    gaps: tuple[Gap, ...] = ()
    degraded: bool = False
    _reserved: Counter[ConntrackTable] = field(default_factory=Counter, init=False)
    _lock: threading.Lock = field(default_factory=threading.Lock, init=False)

    @property
    def is_known(self) -> bool:
        """Whether this budget is final. After a failed request or with a degraded database, a retry may allow more."""
        return not (self.gaps or self.conntrack.gaps or self.degraded)

    def local_objection(self, node: NodeKey, *, rate: int) -> str:
        """Return why a scan of all ports within one node, at `rate` ports/s, is refused; "" if it is allowed.

        Unlike `reserve`, it reserves no conntrack entries.
        """
        return self._objection(node, node, rate)

    def reserve(self, source: Participant, target: Participant, *, rate: int) -> str:
        """Reserve conntrack entries for a scan of all ports at `rate` ports/s. Return "", or why it is refused."""
        ends = (source.region, source.node), (target.region, target.node)
        with self._lock:
            if not (objection := self._objection(*ends, rate)):
                self._reserved += self._entries(*ends, rate)
            return objection

    def _objection(self, source: NodeKey, target: NodeKey, rate: int) -> str:
        if self.width in (ScanWidth.NONE, ScanWidth.SAMPLE):
            return f"the run has --port-scan {self.width.value}"
        if self.degraded:
            return "a full scan is withheld to spare the database"
        if self.width is ScanWidth.AUTO and target[0] in self.logging_regions:
            return "a policy logs packets, so a full scan needs --port-scan ingress"
        if self._is_untracked(source, target):
            return ""
        if self.width is ScanWidth.AUTO:
            plane = self._plane(source).value
            return f"{plane} may track denied packets, so a full scan needs --port-scan ingress and known room"
        for node in (source, target):
            if not self._is_room_known(node):
                return f"the room in the connection table of {self._plane(node).value} is unknown (see NET-POD-021)"
        for table, entries in self._entries(source, target, rate).items():
            total = table.entries + (self._reserved[table] + entries) * self.rounds
            if total > MAX_TABLE_USE * table.limit:
                return f"a full scan could bring {table.name} to {total:,} of {table.limit:,} entries"
        return ""

    def _plane(self, node: NodeKey) -> DataPlane:
        return self.data_planes.get(node, DataPlane.UNKNOWN)

    def _is_untracked(self, source: NodeKey, target: NodeKey) -> bool:
        return source == target and self._plane(source) is DataPlane.NETFILTER

    def _tables(self, node: NodeKey) -> list[ConntrackTable]:
        return [table for table in self.conntrack.tables if (table.region, table.node) == node and table.tracks_tcp]

    def _is_room_known(self, node: NodeKey) -> bool:
        has_gap = any((gap.region, gap.node) == node for gap in self.conntrack.gaps)
        return not has_gap and any(table.data_plane is self._plane(node) for table in self._tables(node))

    def _entries(self, source: NodeKey, target: NodeKey, rate: int) -> Counter[ConntrackTable]:
        """Return the most entries that a scan of all ports adds to each conntrack table of the two nodes.

        Cilium tracks each end separately, even on one node.
        """
        entries = Counter[ConntrackTable]()
        if not self._is_untracked(source, target):
            for table in (*self._tables(source), *self._tables(target)):
                if table.bpf_map:
                    entries[table] += LAST_PORT
                else:
                    entries[table] = min(LAST_PORT, rate * SYN_SENT_TIMEOUT_S)
        return entries


def read_scan_budget(clusters: Clusters, probe_set: ProbeSet, policies: Policies) -> ScanBudget:
    """Read the data planes and conntrack usage that decide whether port scans may cover all ports or only a sample.

    The run's `--port-scan` is the upper limit. Anything that cannot be read leads to a sample.
    """
    width = ScanWidth(clusters.port_scan_width)
    if width in (ScanWidth.NONE, ScanWidth.SAMPLE):
        return ScanBudget(width)
    if clusters.database_condition().degraded:
        return ScanBudget(width, degraded=True)
    gaps: list[Gap] = []
    planes = clusters.observe_regions(read_data_planes, gaps, "the nodes' data planes", (INGRESS_SCANS,))
    return ScanBudget(
        width=width,
        data_planes={(region, node): plane for region, nodes in planes.items() for node, plane in nodes.items()},
        conntrack=Conntrack() if width is ScanWidth.AUTO else observe_conntrack(clusters, probe_set),
        logging_regions={policy.region for policy in policies.objects if '"action": "Log"' in policy.document},
        rounds=clusters.repetition + 1,
        gaps=tuple(gaps),
    )
