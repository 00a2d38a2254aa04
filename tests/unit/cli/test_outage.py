"""`meshproof outage plan`, with the placement of the model of CockroachDB."""

from dataclasses import replace
from datetime import timedelta

import pytest
import yaml

from meshproof.cli.commands import outage
from meshproof.cli.main import main
from meshproof.model.fleet import Capability, DatabaseAccess, Fleet
from meshproof.model.plan import Budgets, DatabasePlan, OutageSettings
from meshproof.model.preconditions import Established
from meshproof.model.verdict import Status
from meshproof.provision.outages.guard import GuardedOutages, OutageSteps
from meshproof.provision.providers.attach import AttachProvider
from meshproof.storage.safety import Unmet
from tests.unit.scenarios.survival.model import EAST, PLAN, WEST, Model, modelled
from tests.unit.scenarios.survival.virtual_time import Clock

FLEET = Fleet(
    replace(PLAN, budgets=Budgets(), outages=OutageSettings(hold=None)),
    "attach",
    (),
    frozenset({Capability.DATABASE_PODS, Capability.DATABASE}),
    database=DatabaseAccess("root", "ca.crt"),
    partition_image="nft",
)


@pytest.fixture
def plan(monkeypatch, capsys):
    """Return a function that runs the command on a cluster whose database shop has all voters in one region."""
    model = Model(Clock(), PLAN, voters={"shop.orders": (1, 2, 3)})
    placement = replace(model.read_placement(), pods=((EAST, "db-0"), (EAST, "db-1"), (WEST, "db-0")))
    monkeypatch.setattr(outage, "load_environment", str)
    monkeypatch.setattr(outage, "connect_existing", lambda _environment: FLEET)
    monkeypatch.setattr(outage, "provider_for", lambda _environment: AttachProvider())
    state = outage.Readings(placement, Established("Health", "all is well"), model.read_load())
    monkeypatch.setattr(outage, "read_state", lambda _fleet: state)
    monkeypatch.setattr(outage, "verify", lambda *_: lambda _prerequisites: [])
    monkeypatch.setattr(outage, "plan_scale_down", lambda *_: OutageSteps((), tuple))
    monkeypatch.setattr(GuardedOutages, "dry_run", lambda *_: ())
    return lambda *options: (main(["outage", "plan", "prod.yaml", *options]), "".join(capsys.readouterr()))


def test_lists_order_duration_impact_and_rollback(plan):
    code, text = plan()
    assert code == 1
    assert text.index("1. NET-DNS-011") < text.index("2. isolation-primary") < text.index("3. pods-primary")
    assert "60 s, at most 92 s once in effect" in text
    assert "at most 34 s without service" in text
    assert "your tables are not measured without database.canaries" in text
    assert f"{EAST}: quorum is lost by shop (range 2); REFUSED: to accept that, pass --accept-quorum-loss shop" in text
    assert f"{WEST}: no range loses quorum" in text
    assert f"Targets:   {EAST}/db-0, {EAST}/db-1\n" in text
    assert "a timer does that after 212 s" in text
    assert "scaled back; if the runner is lost, NO timer" in text


@pytest.mark.parametrize(
    ("options", "code", "text"),
    [
        (("--accept-quorum-loss", "shop"), 0, "2 outages"),
        (("--requirement", "NET-ADDR"), 0, "0 outages, 0 other disruptions"),
        (("--requirement", "NET-MARS"), 4, "NET-MARS"),
        (("--region", WEST), 0, f"2. pods-{WEST}"),
        (("--outage", f"pods-{WEST}"), 0, "1 outage,"),
        (("--outages", "all"), 1, "pods-two-regions"),
        (("--outage", "pod-each"), 1, f"Targets:   {EAST}/db-0, {WEST}/db-0\n"),
        (("--outage", "pods-mars"), 4, "no such outage"),
        (("--outage", ""), 4, "no such outage"),
        (("--region", ""), 4, "no such region"),
    ],
)
def test_takes_the_options_of_a_run(plan, options, code, text):
    exit_code, output = plan(*options)
    assert (exit_code, text in output) == (code, True), output


def test_lists_the_disruptions_of_all_checks(plan, monkeypatch):
    capabilities = frozenset(Capability) - {Capability.CILIUM, Capability.NATIVE_ROUTING}
    monkeypatch.setattr(outage, "connect_existing", lambda _environment: replace(FLEET, capabilities=capabilities))
    _, text = plan()
    for requirement in ("DNS-011", "DNS-014", "DNS-015", "DNS-016", "ROUTE-017", "ROUTE-021", "POL-017", "CP-010"):
        assert f"-{requirement}\n" in text
    assert f"All DNS pods are force-deleted\n   Targets:   {EAST}/coredns\n" in text
    assert "NET-UNDR-008" not in text


def test_refuses_what_a_run_would_refuse_because_of_the_pods(plan, monkeypatch):
    def refuse(_self, request):
        raise outage.OutageError("database pods would lose their data", where=request.regions[0])

    monkeypatch.setattr(GuardedOutages, "dry_run", refuse)
    code, text = plan("--outage", f"pods-{WEST}")
    assert code == 1
    assert f"REFUSED:   {WEST}: database pods would lose their data" in text


@pytest.mark.parametrize("query", ["DELETE FROM orders", "SELECT 1; COMMIT; DELETE FROM orders"])
def test_canary_must_be_one_select(query):
    with pytest.raises(ValueError, match="single SELECT"):
        DatabasePlan.parse(yaml.safe_load(f"canaries: {{a: {{database: shop, query: {query}}}}}"))


@pytest.mark.parametrize(
    ("change", "code", "text"),
    [
        (lambda _: None, 0, "Health:    all 9 database pods are Ready, their nodes are live"),
        (lambda _: None, 0, "Headroom:  the busiest of 6 remaining nodes would use 30% of its CPU"),
        (lambda _: None, 0, "Store:     on a claim"),
        (lambda model: setattr(model, "defects", {"busy"}), 1, "would use 138% of its CPU"),
        (lambda model: setattr(model, "unready", {1}), 1, "is not Ready"),
        (lambda _: None, 0, "Absence:   at most 272 s, including the rollback and the nodes' start"),
        (
            lambda model: setattr(model, "dead_store_time", timedelta(minutes=2)),
            1,
            "REFUSED:   no fault was injected: CockroachDB could declare the nodes dead",
        ),
    ],
)
def test_prints_the_evidence(plan, monkeypatch, tmp_path, change, code, text):
    with modelled(tmp_path) as context:
        change(context.database)
        state = outage.state_of(PLAN, context.database, context.monitor.pods)
    monkeypatch.setattr(outage, "read_state", lambda _fleet: state)
    monkeypatch.setattr(GuardedOutages, "dry_run", lambda *_: [Established("Store", "on a claim")])
    exit_code, output = plan("--outage", f"pods-{WEST}")
    assert (exit_code, text in output) == (code, True), output


@pytest.mark.parametrize(
    ("requirement", "status", "options", "code"),
    [
        ("NET-UNDR-006", Status.ADVISORY, (), 0),
        ("NET-UNDR-006", Status.FAILS, (), 1),
        ("NET-UNDR-006", Status.FAILS, ("--requirement=DB-SURV",), 0),
        ("DB-FORM-007", Status.UNDECIDED, ("--requirement=DB-SURV",), 1),
    ],
)
def test_refuses_for_the_findings_that_the_run_would_have(plan, monkeypatch, requirement, status, options, code):
    found = [Unmet(requirement, status, "east", "east: no answer")]

    def verify(_file, _fleet, _selection, ids, _reports):
        return lambda prerequisites: prerequisites.refusals(found * (requirement in ids))

    monkeypatch.setattr(outage, "verify", verify)
    result, text = plan(f"--outage=pods-{WEST}", *options)
    assert (result, f"REFUSED:   {requirement}" in text) == (code, bool(code))
