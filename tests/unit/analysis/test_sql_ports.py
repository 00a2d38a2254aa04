"""A member whose SQL port does not answer, as the screen and the assessment show it."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from meshproof.model.database_condition import DatabaseReading
from meshproof.model.facts.database import SqlPort
from meshproof.model.fleet import Fleet
from meshproof.probes.database import endpoints
from meshproof.probes.database.members import MemberCache
from tests.unit.probes.database.cockroachdb.cluster_double import REGIONS
from tests.unit.probes.database.cockroachdb.scenario import PLAN, Scenario, connected


def present(answers, *, killed=()):
    """`answers` has the results that are not True, by node; None if the port was not tried."""
    scenario = Scenario()
    scenario.kill(*killed)
    scenario.cluster.refresh_gauges()
    results = {pod: answers.get(number, number not in killed) for number, pod in scenario.pods.items()}
    ports = tuple(SqlPort(pod.region, pod.name, result) for pod, result in results.items() if result is not None)
    with connected():
        return scenario.present(DatabaseReading(replace(scenario.read_status(), sql_ports=ports), scenario.list_pods()))


@pytest.mark.parametrize(
    ("answers", "killed", "text"),
    [
        ({}, (), "serves: 9 of 9 members are live"),
        ({3: False}, (), "serves: 8 of 9 members accept SQL; us-east-1/cockroachdb-2 is unavailable to SQL clients"),
        ({3: False, 9: None}, (), "7 of 9 members are known to accept SQL; us-east-1/cockroachdb-2 is unavailable"),
        ({}, (9,), "8 of 9 members are live; us-west-1/cockroachdb-2 is down"),
        ({3: False}, (9,), "7 of 9 members accept SQL; us-west-1/cockroachdb-2 is down; us-east-1/cockroachdb-2 is"),
    ],
)
def test_only_the_members_that_accept_sql_are_counted(answers, killed, text):
    assert text in present(answers, killed=killed).summary


def test_such_a_member_votes_but_no_further_loss_is_tolerated():
    state = present({1: False}).state
    assert (state.quorum.holds, state.tolerates_loss) == (True, False)
    assert state.fault == "us-east-1/cockroachdb-0 is unavailable to SQL clients"


def test_a_region_that_served_a_login_has_an_open_port_whatever_the_names_of_its_pods_lead_to():
    assert present({1: False, 2: False, 3: False}).state.tolerates_loss


@pytest.mark.parametrize(("blocked", "answers"), [(REGIONS[:1], True), (REGIONS, False)])
def test_a_member_is_not_blamed_for_the_clients_of_one_region(monkeypatch, blocked, answers):
    monkeypatch.setattr(endpoints, "_answers_sql", lambda _dialer, endpoint, _timeout: endpoint[0] not in blocked)
    ports = endpoints.probe_sql_ports(Fleet(PLAN, "attach", (), frozenset()), Mock(), MemberCache(PLAN))
    assert [port.answers for port in ports] == [answers] * 9
