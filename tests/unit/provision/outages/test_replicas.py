"""Scaling a Deployment to zero is journaled first and always reverted."""

import signal
from datetime import timedelta

import pytest
from tenacity import wait_none

from meshproof.provision.outages import OutageError
from meshproof.provision.outages import replicas as outage
from meshproof.provision.outages.components import plan_scale_down
from meshproof.provision.outages.journal import journal_of
from tests.guards import applied

EAST = "us-east-1"
TYPHA = "/apis/apps/v1/namespaces/calico-system/deployments/calico-typha"
READY = {"metadata": {}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}}


class FakeApi:
    """A cluster with one Deployment, whose pods follow its replicas at once, unless they are stuck."""

    region = EAST

    def __init__(self):
        self.replicas, self.pods, self.stuck = 2, 2, False

    def get(self, path, **parameters):
        if path == "/api/v1/namespaces/calico-system/pods":
            assert parameters == {"labelSelector": "k8s-app=calico-typha"}
            return {"items": [READY] * self.pods, "metadata": {"resourceVersion": "1"}}
        assert path == f"{TYPHA}/scale"
        # The API omits a zero.
        spec = {"replicas": self.replicas} if self.replicas else {}
        return {"metadata": {}, "spec": spec, "status": {"selector": "k8s-app=calico-typha"}}

    def update(self, path, content, **query):
        if "dryRun" in query:
            return
        assert path == f"{TYPHA}/scale"
        self.replicas = content["spec"]["replicas"]
        if not self.stuck:
            self.pods = self.replicas


@pytest.fixture
def api(connect, monkeypatch):
    """Connect the fake API and disable all waits."""
    monkeypatch.setattr("meshproof.polling.POLL_BACKOFF", wait_none())
    monkeypatch.setattr(outage, "SCALE_DOWN_TIMEOUT", timedelta(0))
    monkeypatch.setattr(outage, "SCALE_UP_TIMEOUT", timedelta(0))
    return connect(outage, FakeApi())


def without_typha(fleet, operator=None):
    return applied(
        fleet,
        "calico-typha of us-east-1 scaled to zero",
        lambda: plan_scale_down(fleet, EAST, "calico-system", "calico-typha", operator),
    )


class OperatedApi(FakeApi):
    """Tigera operator 1.40 scales Typha back up for as long as it runs."""

    def __init__(self):
        super().__init__()
        self.operator = FakeApi()

    def get(self, path, **parameters):
        if "tigera-operator" in path:
            return self.operator.get(as_typha(path), **parameters)
        return super().get(path, **parameters)

    def update(self, path, content, **query):
        if "dryRun" in query:
            return
        if "tigera-operator" in path:
            self.operator.update(as_typha(path), content)
        elif not self.operator.pods:
            super().update(path, content)


def as_typha(path):
    return path.replace("tigera-operator", "calico-system", 1).replace("tigera-operator", "calico-typha")


@pytest.mark.usefixtures("api")
def test_pauses_the_operator_that_would_undo_it(connect, fleet):
    api = connect(outage, OperatedApi())
    with without_typha(fleet, ("tigera-operator",) * 2):
        assert (api.pods, api.operator.pods) == (0, 0)
    assert (api.pods, api.operator.pods) == (2, 2)


def test_scales_to_zero_and_restores(api, fleet):
    with without_typha(fleet):
        assert api.pods == 0
        assert "calico-typha of us-east-1 scaled to zero" in journal_of(fleet).summary
    assert api.pods == 2
    assert journal_of(fleet).read() is None


@pytest.mark.parametrize("exception", [AssertionError, KeyboardInterrupt])
def test_restores_on_exception(api, fleet, exception):
    with pytest.raises(exception), without_typha(fleet):
        raise exception
    assert api.pods == 2


def test_restores_on_sigterm(api, fleet):
    before = signal.getsignal(signal.SIGTERM)
    with pytest.raises(KeyboardInterrupt), without_typha(fleet):
        signal.raise_signal(signal.SIGTERM)
    assert api.pods == 2
    assert signal.getsignal(signal.SIGTERM) is before


def test_restores_from_abandoned_journal(api, fleet):
    with without_typha(fleet):
        rollbacks = journal_of(fleet).read().rollbacks
    journal_of(fleet).write("unit", "calico-typha scaled to zero", rollbacks)
    api.update(f"{TYPHA}/scale", {"spec": {"replicas": 0}})
    # The abandoned outage is healed before the replica count is read again.
    with without_typha(fleet):
        assert journal_of(fleet).read().rollbacks == rollbacks
    assert api.pods == 2


def test_preserves_concurrent_scale_up(api, fleet):
    with without_typha(fleet):
        api.replicas = api.pods = 3
    assert api.replicas == 3


def test_restores_after_scale_down_timeout(api, fleet):
    api.stuck = True
    with pytest.raises(OutageError, match="not deleted in time"), without_typha(fleet):
        pytest.fail("the block must not run")
    assert api.replicas == 2


def test_rejects_deployment_without_replicas(api, fleet):
    api.replicas = 0
    with pytest.raises(OutageError, match="no replicas"), without_typha(fleet):
        pytest.fail("the block must not run")
    assert journal_of(fleet).read() is None
