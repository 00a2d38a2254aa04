"""Query the health and metrics endpoints on CockroachDB's HTTP port.

They need no login, so they still respond when the cluster has lost quorum.
"""

import re
from collections.abc import Iterable, Mapping
from datetime import timedelta
from functools import partial

from meshproof.analysis.formation.members import PlannedMember
from meshproof.concurrency import map_concurrently
from meshproof.model.facts import Gap, HealthResponse, ReplicationCount
from meshproof.model.plan import DatabasePlan
from meshproof.probes.database.https import HttpsResponse, https_get, probe_health
from meshproof.probes.database.interface import Dialer

_SAMPLE = re.compile(r"^(?P<name>[A-Za-z_:][\w:]*)(?:\{(?P<labels>[^}]*)\})? (?P<value>\S+)")

HEALTH, READY, METRICS = "/health", "/health?ready=1", "/_status/vars"

UNDERREPLICATED, UNAVAILABLE = "ranges_underreplicated", "ranges_unavailable"
CLOCK_OFFSET = "clock_offset_meannanos"
LICENCE = "seconds_until_enterprise_license_expiry"
NODE_ID = "node_id"

OK = 200
TIMEOUT = timedelta(seconds=15)
"""Long, because a busy runner delays the tunnels."""

POLL_TIMEOUT = timedelta(seconds=5)
"""For requests that are repeated during an outage."""


def parse_metrics(text: str) -> Mapping[str, float]:
    """Parse the Prometheus text format into values by metric name, with ranges summed over the stores."""
    totals: dict[str, float] = {}
    for line in text.splitlines():
        match = _SAMPLE.match(line)
        if match and (match["name"] not in totals or match["name"] in (UNDERREPLICATED, UNAVAILABLE)):
            totals[match["name"]] = totals.get(match["name"], 0.0) + float(match["value"])
    return totals


def parse_node_id(text: str) -> str:
    """Return the node ID from the `node_id` label or gauge, or ""."""
    labelled = re.search(r'\bnode_id="(\d+)"', text)
    if labelled:
        return labelled[1]
    number = parse_metrics(text).get(NODE_ID)
    return str(int(number)) if number else ""


class ConsoleClient:
    """An HTTPS client for the console port of database pods that verifies them against a CA file."""

    def __init__(self, ca_file: str, dialer: Dialer, plan: DatabasePlan) -> None:
        self._ca_file = ca_file
        self._dialer = dialer
        self._plan = plan

    def health(self, members: Iterable[PlannedMember], *paths: str) -> tuple[HealthResponse, ...]:
        """See `probe_health`."""
        return probe_health(partial(self._get, within=TIMEOUT), members, paths)

    def readiness(self, members: Iterable[PlannedMember]) -> list[tuple[PlannedMember, int | None]]:
        """Return the HTTP status of each pod's readiness endpoint, from one request."""
        return map_concurrently(lambda member: self._get(member, READY, POLL_TIMEOUT).status, list(members))

    def metrics(
        self, members: Iterable[PlannedMember], within: timedelta = TIMEOUT
    ) -> tuple[tuple[ReplicationCount, ...], dict[str, Mapping[str, float]], list[Gap]]:
        """Scrape the pods. Return range counts, all metrics by node ID, and gaps."""
        counts, metrics, gaps = [], {}, []
        for member, reply in map_concurrently(lambda member: self._get(member, METRICS, within), list(members)):
            if reply.status != OK:
                gaps.append(Gap(member.region, f"metrics of {member.pod}", f"{member}: {reply.error}", ("counts",)))
                continue
            text = reply.body.decode("utf-8", "replace")
            values, node = parse_metrics(text), parse_node_id(text) or f"{member.pod} of {member.region}"
            metrics[node] = values
            ranges = (int(values[name]) if name in values else None for name in (UNDERREPLICATED, UNAVAILABLE))
            counts.append(ReplicationCount(node, *ranges))
        return tuple(counts), metrics, gaps

    def _get(self, member: PlannedMember, path: str, within: timedelta) -> HttpsResponse:
        port = self._plan.console_port
        return https_get(self._dialer, member.region, member.name, port, path, self._ca_file, within=within)
