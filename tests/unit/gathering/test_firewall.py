"""Lost probes are excused only by a database that is measured to be connected."""

from dataclasses import replace
from ipaddress import IPv4Address
from unittest.mock import Mock

import pytest

from meshproof.analysis.formation.connections import client_ports
from meshproof.gathering import firewall
from meshproof.kube.errors import ProbeError
from meshproof.model.catalogue import load_catalogue
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.verdict import Finding, Outcome
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from tests.cases.test_managed_clusters import plan_for

SQL, PROBE = 26257, 40000
REACHABILITY = load_catalogue().get("NET-POD-002")
PODS = tuple(
    ProbePod(f"r{region}", f"node-{node}", "meshproof", "probe", False, IPv4Address(f"10.{region}.0.{node}"), PROBE)
    for region in (1, 2)
    for node in (1, 2)
)
DECLARED = {"probe_traffic": False}


def only_sql(_address, port):
    return "open" if port == SQL else "dropped"


@pytest.fixture
def resolve(monkeypatch):
    """Resolve a fleet whose network gives the outcome `network(address, port)` between regions."""

    def run(network, *, has=(Capability.DATABASE_WORKLOAD,), pods=PODS, **underlay):
        def run_operation(_cluster, _source, operation):
            outcomes = [network(address, port) for address, port, _ in operation["batches"][0]["targets"]]
            column = {"values": outcomes, "index": list(range(len(outcomes)))}
            return {"batches": [{"columns": {"outcome": column}, "rtt_us": [None] * len(outcomes)}]}

        monkeypatch.setattr(firewall, "run_operation", run_operation)
        monkeypatch.setattr(firewall, "list_members", lambda region, _: [Mock(address=f"10.{region[1]}.0.99")])
        fleet = Fleet(plan_for("eks", database={}, underlay=underlay), "attach", (), frozenset(has))
        clusters = Mock(fleet=fleet, regions=("r1", "r2"), cluster=str)
        return firewall.resolve_probe_traffic(clusters, ProbeSet("run", "meshproof", "", pods))

    return run


@pytest.mark.parametrize("blocked", ["dropped", "prohibited", "refused"])
def test_a_firewall_that_admits_the_database_needs_no_key(resolve, blocked):
    fleet = resolve(lambda _address, port: "open" if port == SQL else blocked)
    verdict = REACHABILITY.skip_verdict(fleet)
    assert (verdict.outcome, verdict.opt_in) == (Outcome.NOT_TESTED, True)
    assert "firewall" in verdict.observed
    assert "probe_traffic" not in verdict.remedy
    assert fleet.plan.underlay == plan_for("eks", underlay={"probe_traffic": False}).underlay
    assert client_ports(fleet.plan, "r1", "r2") == [SQL]
    for requirement in ("NET-POD-006", "NET-POD-022", "NET-DNS-005"):
        assert load_catalogue().get(requirement).skip_verdict(fleet) is None


@pytest.mark.parametrize(
    ("network", "options"),
    [
        pytest.param(lambda *_: "open", {}, id="no firewall"),
        pytest.param(lambda *_: "dropped", {}, id="no route"),
        pytest.param(lambda *_: "refused", {}, id="all rejected"),
        pytest.param(lambda *to: "open" if to == ("10.2.0.99", SQL) else "dropped", {}, id="one direction"),
        pytest.param(lambda _, port: "open" if port == 8080 else "dropped", {}, id="only HTTP"),
        pytest.param(lambda *to: "open" if to[0] == "10.1.0.2" else only_sql(*to), {}, id="some probes pass"),
        pytest.param(lambda _, port: "open" if port == SQL else "inconclusive", {}, id="probe error"),
        pytest.param(Mock(side_effect=ProbeError("exec failed")), {}, id="agent error"),
        pytest.param(only_sql, {"pods": PODS[:2]}, id="a region without probe pods"),
        pytest.param(only_sql, {"has": ()}, id="no database"),
        pytest.param(only_sql, {"probe_traffic": True}, id="required by the file"),
        pytest.param(lambda *_: "dropped", DECLARED, id="declared, and no route"),
        pytest.param(lambda *_: "dropped", {**DECLARED, "has": ()}, id="declared, no route and no database"),
        pytest.param(lambda *_: "refused", {**DECLARED, "has": ()}, id="declared, all rejected and no database"),
        pytest.param(Mock(side_effect=ProbeError("exec failed")), DECLARED, id="declared, and an agent error"),
    ],
)
def test_reachability_is_still_checked(resolve, network, options):
    assert REACHABILITY.skip_verdict(resolve(network, **options)) is None


@pytest.mark.parametrize(
    ("has", "problem", "firewalled"),
    [(Capability.DATABASE, "", True), (Capability.DATABASE, "split", False), (Capability.DATABASE_WORKLOAD, "", False)],
)
def test_the_database_decides_if_clients_must_stay_in_their_region(resolve, monkeypatch, has, problem, firewalled):
    monkeypatch.setattr(firewall, "client_ports", lambda *_: [])
    monkeypatch.setattr(firewall, "open_database", lambda *_: Mock(unhealthy_reason=lambda: problem))
    assert resolve(lambda *_: "dropped", has=[has]).firewalled is firewalled


@pytest.mark.parametrize(
    ("network", "options"),
    [
        pytest.param(only_sql, {}, id="the database passes"),
        pytest.param(lambda _, port: "refused" if port == SQL else "dropped", {}, id="the database is down"),
        pytest.param(lambda *_: "open", {"has": ()}, id="the probes pass"),
        pytest.param(Mock(side_effect=AssertionError), {"pods": ()}, id="no selected check sends traffic"),
    ],
)
def test_a_declared_firewall_stands_if_anything_passes_it(resolve, network, options):
    assert REACHABILITY.skip_verdict(resolve(network, **options, **DECLARED)).outcome is Outcome.NOT_TESTED


@pytest.mark.parametrize(("probed", "firewalled"), [(PODS, True), (PODS[:2], False)], ids=["lost", "never sent"])
def test_only_probes_that_were_sent_show_a_firewall(resolve, probed, firewalled):
    clients = tuple(replace(pod, name="client", client_only=True) for pod in PODS)
    assert resolve(only_sql, pods=(*probed, *clients)).firewalled is firewalled


def test_lost_probes_bring_no_advice_to_turn_them_off():
    advice = REACHABILITY.advice_for(Finding("r1 -> r2", "", "dropped"))
    assert "probe_traffic" not in " ".join((advice.text, REACHABILITY.remedy, *REACHABILITY.cni_remedy.values()))
