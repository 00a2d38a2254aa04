"""A login that a busy runner delays does not make the database unavailable."""

import time
from dataclasses import replace
from unittest.mock import MagicMock, Mock

import pytest

from meshproof.gathering.stop_condition import ServiceSampler
from meshproof.model.facts.operation import OperationResult
from meshproof.model.fleet import Capability, ClusterHandle, DatabaseAccess, Fleet
from meshproof.model.plan import Canary
from meshproof.probes.database.canaries import run_canaries
from meshproof.probes.database.cockroachdb import adapter as cockroachdb
from meshproof.probes.database.interface import OperationResponse, SessionError
from meshproof.probes.database.members import MemberCache
from meshproof.probes.database.postgresql import client as postgresql
from meshproof.probes.database.postgresql.adapter import PostgreSQL
from tests.topologies import aws_calico

LOGIN_S = 4.3
"""The slowest login seen on a busy runner. The clients of an outage's workload wait less long for a host."""

PLAN = aws_calico("unit").plan
PLAN = replace(PLAN, database=replace(PLAN.database, canaries=(Canary("shop", "SELECT 1", "orders"),)))


def slow_login(_parameters, host, _endpoint, deadline):
    if deadline < time.monotonic() + LOGIN_S:
        raise SessionError(f"{host}: no connection in time")
    return MagicMock()


@pytest.fixture(params=[(cockroachdb, cockroachdb.CockroachDB), (postgresql, PostgreSQL)], ids=["crdb", "postgresql"])
def database(request, monkeypatch):
    module, adapter_class = request.param
    session = MagicMock(**{"discard.return_value": OperationResponse(OperationResult.OK)})
    monkeypatch.setattr(module, "open_connection", slow_login)
    monkeypatch.setattr(module, "SqlSession", lambda *_: session)
    monkeypatch.setattr(cockroachdb, "_set_up", Mock())
    handles = tuple(ClusterHandle(region.name, "unused", region.name) for region in PLAN.regions)
    fleet = Fleet(PLAN, "test", handles, frozenset(Capability), database=DatabaseAccess("root", "ca.crt"))
    adapter = adapter_class(fleet, Mock(), MemberCache(PLAN, lambda _: ()))
    adapter.sample_ranges = lambda _: ()
    return adapter


def test_polls_of_the_stop_condition_succeed(database):
    poll = ServiceSampler(PLAN, database, lambda _: (), control=lambda _: True).poll()
    assert {operation.result for operation in poll.samples.operations} == {OperationResult.OK}


def test_canaries_succeed(database):
    assert {result.succeeded for result in run_canaries(PLAN, database)} == {True}
