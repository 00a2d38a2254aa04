"""The double, its pods and the real adapter in one process, without sockets: a reading takes milliseconds."""

import re
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import patch

from meshproof.analysis.service.state import DatabaseState
from meshproof.model.availability import State
from meshproof.model.database_condition import DatabaseReading, PodListing
from meshproof.model.facts import COCKROACHDB, DatabasePod
from meshproof.model.facts.operation import OperationResult
from meshproof.model.fleet import Capability, DatabaseAccess, Fleet
from meshproof.model.unreachable import UnreachableCluster
from meshproof.probes.database import endpoints
from meshproof.probes.database.cockroachdb import adapter, console, rebalancing
from meshproof.probes.database.https import HttpsResponse, no_response
from meshproof.probes.database.interface import DatabaseError, OperationResponse, SessionError
from meshproof.probes.database.members import MemberCache
from meshproof.probes.observers.formation.database import without_clients
from meshproof.reporting.database_state import PresentState
from tests.topologies import aws_calico
from tests.unit.probes.database.cockroachdb.cluster_double import REGIONS, RELEASES, ClusterDouble, Node
from tests.unit.probes.database.cockroachdb.wire_double import Client, SqlError

PLAN = aws_calico("demo", engine=COCKROACHDB).plan
TIMEOUT = ("57014", "query execution canceled due to statement timeout")
FORBIDDEN = ("42501", "user verifier does not have the privilege")


class Scenario:
    """A healthy cluster with some nodes in each region, numbered from 1. Use it within `connected`."""

    def __init__(self, sizes=(3, 3, 3), **settings):
        by_region = tuple(zip(REGIONS, sizes, strict=True))
        self.plan = replace(PLAN, database=replace(PLAN.database, replicas_by_region=by_region, **settings))
        self.cluster = ClusterDouble(RELEASES[-1], Path("unused"))
        self.cluster.errors["CREATE DATABASE"] = ("53400", "this test needs no more than the attempt")
        self.cluster.rows = _NoFile()
        self.cluster.nodes, self.pods, self.unreachable = [], {}, []
        self.closed_sql_ports = set()  # node numbers
        for region, size in by_region:
            for ordinal in range(size):
                number, pod = len(self.cluster.nodes) + 1, f"cockroachdb-{ordinal}"
                advertised = f"{self.plan.database.pod_fqdn(region, pod)}:26257"
                self.cluster.nodes.append(Node(number, region, self.cluster.tag, advertised=advertised))
                self.pods[number] = DatabasePod(
                    region, "db", pod, f"uid-{number}", f"host-{number}", "Running", True, 0, "", "2026-01-01T00:00:00Z"
                )

    def place(self, **voters):
        """Give the ranges of some owners other voters. `system` stands for all system ranges."""
        for unit in self.cluster.ranges:
            owner = unit.database if unit.database in ("shop", "meshproof") else "system"
            unit.voters = voters.get(owner, unit.voters)

    def add_replaced_node(self, region):
        """Add a dead node whose pod has returned with a new ID."""
        number = len(self.cluster.nodes) + 1
        advertised = f"{self.plan.database.pod_fqdn(region, 'cockroachdb-0')}:26257"
        self.cluster.nodes.append(Node(number, region, self.cluster.tag, advertised=advertised))
        self.cluster.stop(number)
        return number

    def kill(self, *numbers):
        self.cluster.stop(*numbers)
        self.change_pods(numbers, ready=False, started="")

    def drain(self, *numbers):
        for number in numbers:
            self.cluster.nodes[number - 1].ready = 503
        self.change_pods(numbers, terminating=True)

    def lose(self, region):
        self.cluster.stop(*(node.number for node in self.cluster.nodes if node.region == region))
        self.unreachable.append(UnreachableCluster(region, silent=("DNS",), during_run=True))

    def change_pods(self, numbers, **fields):
        self.pods |= {number: replace(self.pods[number], **fields) for number in numbers}

    def take_node_down(self, number, state=State.NODE_NOT_READY):
        self.pods[number] = self.pods[number].on_down_node(state)

    def refuse(self, name, error):
        """Make every statement that contains `name` fail."""
        self.cluster.refusals[name] = error

    def list_pods(self):
        regions = tuple(region for region in REGIONS if region not in {cluster.region for cluster in self.unreachable})
        pods = tuple(pod for pod in self.pods.values() if pod.region in regions)
        return PodListing(pods, regions, tuple(self.unreachable))

    def adapter(self):
        access = DatabaseAccess("root", "ca.crt")
        fleet = Fleet(self.plan, "attach", (), frozenset({Capability.DATABASE}), database=access)
        return adapter.CockroachDB(fleet, _Dialer(self.cluster, self.closed_sql_ports), MemberCache(self.plan))

    def read_status(self):
        facts = self.adapter().read_status()
        for cluster in self.unreachable:
            facts = without_clients(facts, cluster.region, OSError("the region is lost"))
        return facts

    def read(self):
        return DatabaseReading(self.read_status(), self.list_pods())

    def present(self, reading=None, refusal=""):
        reading = reading or self.read()
        return PresentState(
            DatabaseState(self.plan, reading.database, reading.listing), reading.failure, lambda: refusal
        )

    def observe(self):
        """Return the facts of a run that had found the database healthy, and whether it tried to write."""
        self.cluster.executed.clear()
        facts = self.adapter().observe(list_pods=self.list_pods)
        return facts, any(not text.startswith(("SELECT", "SHOW", "SET")) for text in self.cluster.executed)


class _NoFile:
    def unlink(self, missing_ok):
        pass


class _Dialer:
    """Returns the cluster itself as the address of any host."""

    def __init__(self, cluster, closed_sql_ports):
        self.cluster, self.closed_sql_ports = cluster, closed_sql_ports

    def forward(self, region, host, port):
        return self.cluster

    def last_error(self, region, host, port):
        return ""

    def close(self):
        pass


class _Session:
    closed = False

    def __init__(self, parameters, host, cluster, deadline):
        self._cluster, self._region = cluster, host.split(".")[-4]
        self._client = Client(parameters["user"], parameters["dbname"])
        self.node, self.setup_errors = "", {}
        try:
            cluster.admit(self._region)
        except SqlError as error:
            raise SessionError(error.message, error.code) from None

    def records(self, text, *, within):
        try:
            table = self._cluster.execute(self._region, self._client, text, ())
        except SqlError as error:
            raise DatabaseError(error.message, error.code) from None
        return [dict(zip(dict(table.columns), row, strict=True)) for row in table.rows]

    def query(self, text, *, within):
        return [tuple(row.values()) for row in self.records(text, within=within)]

    def discard(self, text, *, within):
        try:
            self.records(text, within=within)
        except DatabaseError as error:
            return OperationResponse(OperationResult.FAILED, code=error.code)
        return OperationResponse(OperationResult.OK)

    def close(self):
        pass


def _get(dialer, region, host, port, path, ca_file, *, within):
    try:
        status, body = dialer.cluster.page(region, int(re.match(r"cockroachdb-(\d)", host)[1]), path)
    except OSError as error:
        return no_response(str(error))
    return HttpsResponse(status, body.encode(), "", datetime.now(UTC))


def _answers_sql(dialer, endpoint, timeout):
    _, host, _ = endpoint
    region = host.split(".")[-4]
    node = [node for node in dialer.cluster.nodes if node.region == region][int(re.match(r"cockroachdb-(\d)", host)[1])]
    return node.running and node.number not in dialer.closed_sql_ports


def _in_turn(function, items):
    return [(item, function(item)) for item in items]


@contextmanager
def connected():
    """Replace the adapter's connections by calls of the double, and its waits by none."""
    with (
        patch.multiple(adapter, open_connection=_Session, SqlSession=lambda session: session),
        patch.multiple(console, https_get=_get, map_concurrently=_in_turn),
        patch.multiple(endpoints, _answers_sql=_answers_sql, map_concurrently=_in_turn),
        patch.multiple(rebalancing, METRICS_TIMEOUT=timedelta(0), REBALANCE_TIMEOUT=timedelta(0)),
        patch("meshproof.probes.database.https.map_concurrently", _in_turn),
        patch("meshproof.probes.database.members.map_concurrently", _in_turn),
    ):
        yield
