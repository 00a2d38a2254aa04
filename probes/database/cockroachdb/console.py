"""Query the health and metrics endpoints on CockroachDB's HTTP port.

They need no login, so they still respond when the cluster has lost quorum.
"""

from __future__ import annotations

import http.client
import re
import socket
import ssl
from collections.abc import Mapping

from analysis.core.plan import DatabasePlan
from probes.database.dialer import Dialer
from probes.database.interface import DatabaseError

_SAMPLE = re.compile(r"^(?P<name>[A-Za-z_:][\w:]*)(?:\{(?P<labels>[^}]*)\})? (?P<value>\S+)")

HEALTH, READY, METRICS = "/health", "/health?ready=1", "/_status/vars"

UNDERREPLICATED, UNAVAILABLE = "ranges_underreplicated", "ranges_unavailable"
CLOCK_OFFSET = "clock_offset_meannanos"
NODE_ID = "node_id"

OK = 200
TIMEOUT_S = 5.0


def parse_metrics(text: str) -> Mapping[str, float]:
    """Parse the Prometheus text format into values by metric name, summed over all label sets (stores)."""
    totals: dict[str, float] = {}
    for line in text.splitlines():
        match = _SAMPLE.match(line)
        if match:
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
        self._context = ssl.create_default_context(cafile=ca_file)
        self._dialer = dialer
        self._plan = plan

    def status(self, region: str, pod: str, path: str) -> tuple[int | None, str]:
        """GET a path from the pod's own region. Return the HTTP status (None without a response) and any error."""
        try:
            status, body = self._get(region, pod, path)
        except DatabaseError as error:
            return None, str(error)
        return status, "" if status == OK else body.strip()[:200]

    def text(self, region: str, pod: str, path: str) -> str:
        """GET a path and return the body.

        Raises:
            DatabaseError: the request failed, or the status is not 200.
        """
        status, body = self._get(region, pod, path)
        if status != OK:
            raise DatabaseError(f"{pod} of {region}: {path} returned HTTP {status}")
        return body

    def _get(self, region: str, pod: str, path: str) -> tuple[int, str]:
        host = self._plan.pod_fqdn(region, pod)
        address, port = self._dialer.forward(region, host, self._plan.console_port)
        try:
            with socket.create_connection((address, port), timeout=TIMEOUT_S) as sock:
                connection = http.client.HTTPConnection(host, self._plan.console_port, timeout=TIMEOUT_S)
                with self._context.wrap_socket(sock, server_hostname=host) as tls_sock:
                    connection.sock = tls_sock
                    connection.request("GET", path, headers={"Connection": "close"})
                    response = connection.getresponse()
                    return response.status, response.read().decode("utf-8", "replace")
        except (OSError, http.client.HTTPException) as error:
            reason = (
                self._dialer.last_error(region, host, self._plan.console_port) or str(error) or type(error).__name__
            )
            raise DatabaseError(f"{pod} of {region}: {reason}") from error
