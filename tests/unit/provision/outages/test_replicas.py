"""Scaling a Deployment to zero is journaled first and always reverted, by the run or by its timer."""

import signal
import ssl
from io import BytesIO
from urllib.error import HTTPError

import pytest

from meshproof.kube.errors import ApiError
from meshproof.kube.transport import USER_AGENT
from meshproof.model.disruption import TIGERA_OPERATOR
from meshproof.provision.incluster import scale_timer
from meshproof.provision.outages import OutageError, RollbackRemark, jobs
from meshproof.provision.outages.components import plan_scale_down
from meshproof.provision.outages.journal import journal_of
from tests.guards import applied
from tests.unit.provision.outages.api_double import Client, managed_by, owned_by
from tests.unit.scenarios.survival.model import EAST

TYPHA = "calico-typha"


@pytest.fixture
def fleet(servers, east):
    east.add_workload("deployments", "calico-system", TYPHA, 2)
    return servers.fleet("runner")


@pytest.fixture
def timed(servers, east, fleet):
    """The fleet, with timers."""
    servers.settings["outage_timer"] = True
    east.add("serviceaccounts", fleet.outage_namespace, "outage-timer")
    return servers.fleet("runner")


def without_typha(fleet, operator=None):
    return applied(fleet, "Typha at zero", lambda: plan_scale_down(fleet, EAST, "calico-system", TYPHA, operator))


def assert_refused(fleet, message):
    with pytest.raises(OutageError, match=message), without_typha(fleet):
        pytest.fail("the block must not run")


def test_pauses_the_operator_that_would_undo_it(east, fleet):
    east.add_workload("deployments", *TIGERA_OPERATOR, 1)
    east[TYPHA]["metadata"] |= owned_by("Installation") | {"managedFields": [managed_by("operator", "replicas")]}
    assert_refused(fleet, "is managed by operator")
    with without_typha(fleet, TIGERA_OPERATOR):
        pass
    assert east.log == ["tigera-operator at 0", f"{TYPHA} at 0", f"{TYPHA} at 2", "tigera-operator at 1"]


def test_scales_to_zero_and_restores(east, fleet):
    with without_typha(fleet):
        assert east.pods_of(TYPHA) == []
        assert "Typha at zero" in journal_of(fleet).summary
    assert east.replicas(TYPHA) == 2
    assert journal_of(fleet).read() is None


@pytest.mark.parametrize("exception", [AssertionError, KeyboardInterrupt])
def test_restores_on_exception(east, fleet, exception):
    with pytest.raises(exception), without_typha(fleet):
        raise exception
    assert east.replicas(TYPHA) == 2


def test_restores_on_sigterm(east, fleet):
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    with pytest.raises(KeyboardInterrupt), without_typha(fleet):
        signal.raise_signal(signal.SIGTERM)
    assert east.replicas(TYPHA) == 2
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_IGN


def test_heals_an_abandoned_outage_before_it_reads_the_replicas(east, fleet):
    journal_of(fleet).write("unit", "abandoned", plan_scale_down(fleet, EAST, "calico-system", TYPHA).rollbacks)
    east.edit(TYPHA, replicas=0)
    with without_typha(fleet):
        pass
    assert east.log == [f"{TYPHA} at 2", f"{TYPHA} at 0", f"{TYPHA} at 2"]


@pytest.mark.parametrize("edited", [TYPHA, "tigera-operator"])
def test_restores_and_reports_a_workload_that_was_edited(east, fleet, edited):
    east.add_workload("deployments", *TIGERA_OPERATOR, 1)
    with without_typha(fleet, TIGERA_OPERATOR):
        east[edited]["metadata"]["generation"] += 1  # an annotation of a Deployment does that
        lines = journal_of(fleet).heal()
    assert (east.replicas(TYPHA), east.replicas("tigera-operator")) == (2, 1)
    (remark,) = (line for line in lines if isinstance(line, RollbackRemark))
    assert f"deployments/{edited}" in remark


def test_preserves_concurrent_scale_up(east, fleet):
    with without_typha(fleet):
        east.edit(TYPHA, replicas=3)
    assert east.replicas(TYPHA) == 3


def test_preserves_a_scale_up_between_the_read_and_the_write(servers, east, fleet):
    def respond_then_scale(*arguments):
        servers.respond, response = respond, respond(*arguments)
        east.edit(TYPHA, replicas=3)
        return response

    with without_typha(fleet):
        respond, servers.respond = servers.respond, respond_then_scale
    assert east.replicas(TYPHA) == 3


def test_reports_a_controller_that_scales_back_at_once(servers, east, fleet):
    servers.on_scale = lambda *_: east.edit(TYPHA, replicas=2)
    assert_refused(fleet, "scaled from 0 to 2")


def test_restores_after_scale_down_timeout(east, fleet):
    east.stuck.add(TYPHA)
    assert_refused(fleet, "not deleted in time")
    assert east.replicas(TYPHA) == 2


def test_reports_pods_that_do_not_return(east, fleet):
    with pytest.raises(OutageError, match="not Ready in time"), without_typha(fleet):
        east.starts_ready = False


def test_rejects_deployment_without_replicas(east, fleet):
    east.edit(TYPHA, replicas=0)
    assert_refused(fleet, "no replicas")
    assert journal_of(fleet).read() is None


def test_rejects_a_rollback_that_would_be_denied(servers, east, fleet):
    servers.denies_scale_up = True
    assert_refused(fleet, "denied")
    assert east.log == []


@pytest.mark.parametrize(
    ("change", "replicas"),
    [
        (lambda _: None, 2),
        (lambda east: east.edit(TYPHA, replicas=5), 5),
        (lambda east: east.edit(TYPHA, template="another"), 2),
        (lambda east: east[TYPHA]["metadata"].update(uid="another"), 0),
        (lambda east: east.remove(TYPHA), 0),
    ],
)
def test_the_timer_undoes_only_its_own_change(servers, east, timed, clock, monkeypatch, change, replicas):
    def request(method, path, body=None):
        client = Client(servers, timed.cluster(EAST))
        try:
            return client.get(path) if method == "GET" else client.update(path, body)
        except ApiError as error:
            raise HTTPError(path, error.status, "", None, None) from None

    monkeypatch.setattr(scale_timer, "request", request)
    monkeypatch.setattr(scale_timer, "time", clock)
    workload, steps = east[TYPHA], plan_scale_down(timed, EAST, "calico-system", TYPHA)
    for step in (*steps.prepare, steps.inject):
        step()
    change(east)
    (container,) = east[steps.rollbacks[0].timer]["spec"]["template"]["spec"]["containers"]
    scale_timer.main(*[*container["command"], *container.get("args", ())][-5:])
    assert workload["spec"]["replicas"] == replicas


def test_the_timer_ends_with_the_outage(east, timed):
    with without_typha(timed):
        assert len(east.names("jobs")) == 1
    assert east.names("jobs") == []


def test_nothing_is_scaled_without_the_account_of_the_timer(east, timed):
    east.remove("outage-timer")
    assert_refused(timed, "needs ServiceAccount")
    assert east.log == []


def test_nothing_is_scaled_after_the_timer_has_stopped(east, timed):
    steps = plan_scale_down(timed, EAST, "calico-system", TYPHA)
    steps.prepare[0]()
    east.remove(f"{steps.rollbacks[0].timer}-0")
    with pytest.raises(OutageError, match="no longer runs"):
        steps.inject()
    assert east.log == []


def test_nothing_is_scaled_if_the_dry_run_of_the_timer_fails(east, timed, monkeypatch):
    failed = {"state": {"terminated": {"exitCode": 1, "message": "HTTP Error 403"}}}
    monkeypatch.setattr(jobs, "outage_pods", lambda *_: [{"status": {"initContainerStatuses": [failed]}}])
    assert_refused(timed, "HTTP Error 403")
    assert east.log == []


def test_the_timer_is_not_taken_for_a_reconciler(tmp_path, monkeypatch):
    sent = []
    (tmp_path / "token").write_text("token")
    monkeypatch.setattr(ssl.SSLContext, "load_verify_locations", lambda *_: None)
    monkeypatch.setattr("urllib.request.urlopen", lambda message, **_: sent.append(message) or BytesIO())
    scale_timer.request("PUT", "/scale", {}, server="https://127.0.0.1", credentials=f"{tmp_path}/")
    assert sent[0].get_header("User-agent") == USER_AGENT
