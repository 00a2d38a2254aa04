"""Test the parsing of Patroni's responses and the PostgreSQL adapter's health checks."""

import json
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from unittest.mock import Mock

import pytest

from meshproof.model.facts import NodeRole
from meshproof.model.fleet import Capability, ClusterHandle, DatabaseAccess, Fleet
from meshproof.probes.database import endpoints
from meshproof.probes.database.https import HttpsResponse
from meshproof.probes.database.interface import DatabaseError, SessionError
from meshproof.probes.database.members import MemberCache
from meshproof.probes.database.postgresql import client, observation, patroni
from meshproof.probes.database.postgresql.adapter import PostgreSQL
from meshproof.probes.runtime.clocks import estimate_clock_offset
from tests.topologies import aws_calico, with_documented_policy

NOW = datetime(2026, 11, 22, 12, 0, tzinfo=UTC)
REGIONS = ("us-east-1", "us-east-2", "us-west-1")
SYNCHRONOUS = {"ttl": 6, "synchronous_mode": True, "synchronous_mode_strict": True}


def reply(body, status=200):
    return HttpsResponse(status, json.dumps(body).encode(), "", NOW)


def host(region):
    return f"cockroachdb-0.cockroachdb.{region}.svc.cluster.local"


def cluster_entry(region, role="replica", **changes):
    state = "running" if role == "leader" else "streaming"
    member = {
        "name": f"cockroachdb-0.{region}",
        "role": role,
        "state": state,
        "host": host(region),
        "port": 26257,
        "timeline": 3,
        "tags": {"region": region},
    }
    return member | changes


def member_status(role="replica", seen=NOW, **changes):
    body = {"state": "running", "role": role, "timeline": 3, "dcs_last_seen": int(seen.timestamp())}
    return body | ({} if role == "master" else {"replication_state": "streaming"}) | changes


@pytest.fixture
def responses():
    """Response bodies by (host, path)."""
    senders = [{"application_name": f"cockroachdb-0.{region}", "state": "streaming"} for region in REGIONS[1:]]
    return {
        **{
            (host(region), "/cluster"): {
                "members": [
                    cluster_entry(REGIONS[0], "leader"),
                    cluster_entry(REGIONS[1], "sync_standby"),
                    cluster_entry(REGIONS[2]),
                ]
            }
            for region in REGIONS
        },
        **{(host(region), "/config"): SYNCHRONOUS for region in REGIONS},
        (host(REGIONS[0]), "/patroni"): member_status("master", replication=senders),
        (host(REGIONS[1]), "/patroni"): member_status(sync_standby=True),
        (host(REGIONS[2]), "/patroni"): member_status(),
    }


def database(responses, pods=()):
    plan = aws_calico("unit").plan
    handles = tuple(ClusterHandle(region, "unused", region) for region in REGIONS)
    fleet = Fleet(plan, "test", handles, frozenset(Capability), database=DatabaseAccess("root", "ca.crt"))
    adapter = PostgreSQL(fleet, Mock(last_error=lambda *_: "refused"), MemberCache(plan, lambda _: pods))

    def request(member, path):
        body = responses.get((member.name, path))
        return reply(body) if body is not None else HttpsResponse(None, b"", "Connection refused", NOW)

    adapter.request = request
    return adapter


@pytest.fixture(autouse=True)
def closed_sql_ports(monkeypatch):
    """The regions whose member does not answer on its SQL port."""
    regions = set()
    monkeypatch.setattr(endpoints, "_answers_sql", lambda _, endpoint, __: regions.isdisjoint(endpoint[1].split(".")))
    return regions


def test_a_member_that_refuses_sql_is_a_fault(responses, closed_sql_ports):
    closed_sql_ports.add(REGIONS[1])
    adapter = database(responses)
    assert adapter.unhealthy_reason() == f"{REGIONS[1]}/cockroachdb-0 is unavailable to SQL clients: refused"
    assert adapter.is_degraded()


def test_healthy_cluster(responses):
    assert database(responses).unhealthy_reason() == ""
    assert database(responses).primary_region() == REGIONS[0]


def test_failover_time_follows_leader_ttl(responses):
    assert database(responses).limits.failover == timedelta(seconds=27)


@pytest.mark.parametrize(
    ("field", "body", "reason"),
    [
        (
            "cluster",
            [cluster_entry(REGIONS[0], "leader"), cluster_entry(REGIONS[1], "sync_standby")],
            "database in us-west-1: 0 live nodes; expected 1 live node",
        ),
        ("cluster", [cluster_entry(REGIONS[0], "leader"), *map(cluster_entry, REGIONS[1:])], "no synchronous standby"),
        ("cluster", [*map(cluster_entry, REGIONS)], "no primary"),
        ("state", "starting", "us-west-1/cockroachdb-0 not live"),
        ("timeline", 2, "several timelines"),
        ("status", member_status(seen=NOW - timedelta(seconds=7)), "us-west-1/cockroachdb-0 is draining or not ready"),
        (
            "status",
            member_status(replication_state="in archive recovery"),
            "us-west-1/cockroachdb-0 is draining or not ready",
        ),
        ("status", None, "us-west-1/cockroachdb-0 is not answering: no response: Connection refused"),
    ],
)
def test_reports_unhealthy_reason(responses, field, body, reason):
    for region in REGIONS:
        members = responses[host(region), "/cluster"]["members"]
        if field == "cluster":
            members = body
        elif field != "status":
            members = [*members[:2], cluster_entry(REGIONS[2], **{field: body})]
        responses[host(region), "/cluster"] = {"members": members}
    if field == "status":
        responses[host(REGIONS[2]), "/patroni"] = body
    assert reason in database(responses).unhealthy_reason()


def test_a_standby_that_the_primary_does_not_serve_is_unhealthy(responses):
    responses[host(REGIONS[0]), "/patroni"]["replication"].pop()
    assert (
        database(responses).unhealthy_reason().endswith("cockroachdb-0 is not replicating: no replication connection")
    )


def test_falls_back_to_next_member(responses):
    del responses[host(REGIONS[0]), "/cluster"], responses[host(REGIONS[0]), "/config"]
    assert len(database(responses).list_members()) == 3
    assert database(responses).settings().strict


def test_reports_all_unreachable_members():
    with pytest.raises(DatabaseError, match="us-east-1/cockroachdb-0: Connection refused; us-east-2/cockroachdb-0"):
        database({}).list_members()
    assert "Connection refused" in database({}).unhealthy_reason()
    assert database({}).primary_region() == ""


@pytest.mark.parametrize(
    ("body", "ready", "role"),
    [
        (member_status("master"), True, "primary"),
        (member_status(sync_standby=True), True, "synchronous"),
        (member_status(), True, "replica"),
        (member_status("master", seen=NOW - timedelta(seconds=7)), False, "primary"),
        (member_status(state="starting"), False, "replica"),
        (None, None, ""),
    ],
)
def test_samples_readiness(responses, body, ready, role):
    responses[host(REGIONS[0]), "/patroni"] = body
    [sample] = database(responses).sample_readiness(REGIONS[0])
    assert (sample.region, sample.pod, sample.ready, sample.role) == (REGIONS[0], "cockroachdb-0", ready, role)


def test_parses_member_status():
    body = member_status(
        "master",
        server_version=170010,
        postmaster_start_time="2026-11-22 11:59:00.5+00:00",
        replication=[{"application_name": "cockroachdb-0.us-east-2", "state": "streaming"}],
    )
    member = patroni.parse_member_status(reply(body))
    assert (member.version, member.role) == ("17.10", NodeRole.PRIMARY)
    assert member.senders == {"cockroachdb-0.us-east-2": "streaming"}
    assert member.started == NOW - timedelta(seconds=59.5)


@pytest.mark.parametrize(
    ("settings", "strict"),
    [
        (SYNCHRONOUS, True),
        ({**SYNCHRONOUS, "synchronous_mode": "quorum"}, True),
        ({**SYNCHRONOUS, "synchronous_mode": False}, False),
        ({**SYNCHRONOUS, "synchronous_mode_strict": False}, False),
        ({}, False),
    ],
)
def test_strict_mode_needs_both_settings(settings, strict):
    assert patroni.parse_config(reply(settings)).strict is strict


class Clock:
    """Fakes both the runner's clock and a session whose server clock leads it. Delays apply to the response path."""

    def __init__(self, ahead, delays):
        self.now, self.ahead, self.delays = 1000.0, ahead, iter(delays)

    def time(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds

    def query(self, text, *, within):
        server_time = self.now + self.ahead
        self.now += next(self.delays)
        return [(server_time,)]


@pytest.mark.parametrize(
    ("ahead", "delays", "offset"),
    [
        (0.0, [0.002], 0.0),
        (0.0, [0.8, 0.002], 0.0),
        (1.0, [0.8, 0.002], 1.0),
        (0.0, [0.2, 0.1, *[0.2] * 8], -0.05),
        (0.0, [*[0.8] * 20, 0.1], -0.05),
        (0.0, [0.8] * 60, None),
    ],
)
def test_clock_offset_uses_fastest_sample(monkeypatch, ahead, delays, offset):
    clock = Clock(ahead, delays)
    monkeypatch.setattr(observation, "time", clock)
    measured = observation.clock_offset(clock, timedelta(seconds=0.25))
    assert measured == (None if offset is None else pytest.approx(offset, abs=0.002))


def test_a_member_has_the_whole_timeout_to_accept_the_clock_query(monkeypatch):
    monkeypatch.setattr(observation, "clock_offset", lambda *_: 0.0)
    member, session = Mock(region="east"), Mock(**{"query.return_value": [("10.0.0.1", "17")]})
    member.name = "db-0"
    database = Mock(members=[member], **{"connect_host.return_value": session})
    assert list(observation._query_servers(database, {"db-0": "db-0.east"})) == ["db-0.east"]
    database.connect_host.assert_called_once_with("east", "db-0", within=observation.TIMEOUT)


def test_follows_a_replaced_pod(responses):
    renamed = json.loads(json.dumps(list(responses.items())).replace("cockroachdb-0", "cockroachdb-new"))
    pods = ["cockroachdb-old"]
    adapter = database({tuple(key): body for key, body in renamed}, pods)
    assert "cockroachdb-old" in adapter.unhealthy_reason()
    pods[0] = "cockroachdb-new"
    assert adapter.unhealthy_reason() == ""


def test_clock_offset_combines_the_fastest_request_and_the_fastest_response():
    assert estimate_clock_offset([(0, 1.01, 0.9), (2, 3.89, 2.9)]) == pytest.approx((1, 0.01))


def test_the_manuals_policy_leaves_only_sql_within_each_region(monkeypatch):
    names = [f"cockroachdb-0.{region}" for region in REGIONS]
    senders, down = dict.fromkeys(names[1:], "streaming"), set()

    def open_connection(parameters, name, *_):
        region = name.split(".")[2]
        if region in down or (region != REGIONS[0] and "target_session_attrs" in parameters):
            raise SessionError("refused")
        return region

    def session(region, *_):
        local = {"name": f"cockroachdb-0.{region}", "postgresql": {"connect_address": f"{host(region)}:26257"}}
        files = json.dumps(local), json.dumps(SYNCHRONOUS)
        row = region != REGIONS[0], 3, "17.1", 60.0, json.dumps(senders), f'"{names[1]}"', *files
        return Mock(query=lambda *_, **__: [row])

    monkeypatch.setattr(client, "open_connection", open_connection)
    monkeypatch.setattr(client, "SqlSession", session)
    fleet, dialer = database({}).fleet, Mock(last_error=lambda *_: "")
    adapter = PostgreSQL(replace(fleet, plan=with_documented_policy(fleet.plan)), dialer, MemberCache(fleet.plan))
    assert (adapter.unhealthy_reason(), adapter.primary_region()) == ("", REGIONS[0])
    assert not adapter.sample_readiness(REGIONS[0])
    adapter.connect(REGIONS[2], within=timedelta(minutes=1))
    down.add(REGIONS[2])
    assert adapter.unhealthy_reason() == f"the standby {names[2]} accepts no session"
    del senders[names[2]]
    assert "us-west-1: 0 live nodes" in adapter.unhealthy_reason()
    assert {call.args for call in dialer.forward.mock_calls} == {(region, host(region), 26257) for region in REGIONS}
