"""What `policy.allow` closes is neither tried nor held against a healthy database."""

from contextlib import closing
from datetime import timedelta

import pytest

from meshproof.model.plan import CLIENT, DATABASE, AllowedFlow
from meshproof.model.verdict import Outcome
from meshproof.probes.database.interface import SessionError
from meshproof.suites.formation import test_pods as pods
from tests.topologies import with_documented_policy, with_flows
from tests.unit.analysis.formation.database_world import workloads
from tests.unit.probes.database.cockroachdb.cluster_double import REGIONS, RELEASES, ClusterDouble
from tests.unit.probes.database.cockroachdb.conftest import LocalDialer, adapter
from tests.unit.probes.database.cockroachdb.test_health import unmet

EAST, CENTRE, WEST = REGIONS
TIMEOUT = timedelta(seconds=30)


@pytest.fixture
def cluster(tmp_path):
    return ClusterDouble(RELEASES[-1], tmp_path / "rows.sqlite")


@pytest.fixture
def tried(monkeypatch):
    """(source region, target region, port) of all connections."""
    paths, forward = set(), LocalDialer.forward

    def record(dialer, region, host, port):
        paths.add((region, host.split(".")[-4], port))
        return forward(dialer, region, host, port)

    monkeypatch.setattr(LocalDialer, "forward", record)
    return paths


@pytest.mark.slow
def test_the_example_of_the_manual(plan, servers, certificates, tried):
    plan = with_documented_policy(plan)
    with closing(adapter(plan, servers, certificates)) as database:
        facts = database.observe()
        assert unmet(plan, facts) == {}
        assert pods.test_all_pods_are_ready_and_healthy(plan, workloads(plan), facts).outcome is Outcome.MET
        assert database.unhealthy_reason() == ""
        assert len(database.read_load()) == len(database.sample_ranges(WEST)) == 9
        assert not database.sample_readiness(WEST)
        assert not [read for read in database.try_reads()[0] if read.error]
        del servers[f"cockroachdb-public.{WEST}.svc.cluster.local", 26257]
        with pytest.raises(SessionError):
            database.connect(WEST, within=TIMEOUT)
    assert tried == {(region, region, 26257) for region in REGIONS}


def test_a_region_that_takes_no_clients(plan, servers, certificates, tried):
    plan = with_flows(plan, AllowedFlow(CLIENT, DATABASE, (26257, 8080), regions=(CENTRE, WEST)))
    with closing(adapter(plan, servers, certificates)) as database:
        assert set(unmet(plan, database.observe()).values()) == {"not-tested"}
        with closing(database.connect(EAST, within=TIMEOUT)) as session:
            assert session.node_region == CENTRE
    assert {target for _, target, _ in tried} == {CENTRE, WEST}


def test_sql_shows_unavailable_ranges(cluster, plan, servers, certificates):
    plan = with_documented_policy(plan)
    cluster.nodes[0].unavailable = 1
    with closing(adapter(plan, servers, certificates)) as database:
        assert "unavailable ranges: 1" in database.unhealthy_reason()
