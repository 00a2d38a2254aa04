"""A delay that lasts for one measurement, as behind a burst of replication, is no violation."""

from contextlib import ExitStack, closing

from meshproof.gathering.on_demand import probe_pods
from meshproof.model.verdict import Outcome
from meshproof.probes.observers.reachability import database
from meshproof.probes.runtime.clusters import Clusters
from meshproof.suites.reachability.test_gray_failures import test_database_ports_carry_full_size_segments as check
from tests.lab.polling import eventually
from tests.trials.faults.model import PlantedFault


def test_delay_that_ends_after_the_first_measurement(fleet, admin, faults, monkeypatch):
    fault, exchange = faults["delay-on-sql-port"], database._exchange_from_nodes

    def exchange_with_delay(*arguments):
        with ExitStack() as heal:
            planted = PlantedFault(fault, admin)
            heal.callback(planted.heal)
            planted.apply()
            assert eventually(lambda: fault.confirm(admin))
            return exchange(*arguments)

    monkeypatch.setattr(database, "_exchange_from_nodes", exchange_with_delay)
    with closing(Clusters(fleet, "passing-delay")) as clusters, probe_pods(clusters) as probes_on:
        nodes = {
            (region, node["metadata"]["name"])
            for region in clusters.regions
            for node in clusters.cluster(region).items("/api/v1/nodes")
        }
        facts = database.observe_database_ports(clusters, probes_on(nodes))

    assert sum(bool(exchange.later_rtts_us) for exchange in facts.exchanges) > 1
    verdict = check(fleet.plan, facts)
    assert verdict.outcome is Outcome.MET, verdict
