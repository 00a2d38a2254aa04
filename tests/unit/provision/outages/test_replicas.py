"""A Deployment that is taken away is written down first and has its replicas back, whatever happens."""

import signal
from datetime import timedelta

import pytest
from tenacity import wait_none

from provision.outages import OutageError
from provision.outages import replicas as outage
from provision.outages.journal import journal_of
from provision.outages.replicas import deployment_away

EAST = "us-east-1"
TYPHA = "/apis/apps/v1/namespaces/calico-system/deployments/calico-typha"
READY = {"metadata": {}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}}


class Api:
    """A cluster with one Deployment, whose pods follow its replicas at once, unless they are stuck."""

    region = EAST

    def __init__(self):
        self.replicas, self.pods, self.stuck = 2, 2, False

    def get(self, path, **parameters):
        if path == "/api/v1/namespaces/calico-system/pods":
            assert parameters == {"labelSelector": "k8s-app=calico-typha"}
            return {"items": [READY] * self.pods, "metadata": {"resourceVersion": "1"}}
        assert path == f"{TYPHA}/scale"
        # The API leaves a zero out.
        spec = {"replicas": self.replicas} if self.replicas else {}
        return {"metadata": {}, "spec": spec, "status": {"selector": "k8s-app=calico-typha"}}

    def update(self, path, content):
        assert path == f"{TYPHA}/scale"
        self.replicas = content["spec"]["replicas"]
        if not self.stuck:
            self.pods = self.replicas


@pytest.fixture
def api(connect, monkeypatch):
    """The only cluster there is, with nobody who waits."""
    monkeypatch.setattr(outage, "LOOK_AGAIN", wait_none())
    monkeypatch.setattr(outage, "GONE_WITHIN", timedelta(0))
    monkeypatch.setattr(outage, "BACK_WITHIN", timedelta(0))
    return connect(outage, Api())


def without_typha(fleet):
    return deployment_away(fleet, EAST, "calico-system", "calico-typha")


def test_it_is_gone_for_a_while_and_back_with_all_its_replicas(api, fleet):
    with without_typha(fleet):
        assert api.pods == 0
        assert "calico-typha of us-east-1 scaled to zero" in journal_of(fleet).summary
    assert api.pods == 2
    assert journal_of(fleet).read() is None


@pytest.mark.parametrize("ending", [AssertionError, KeyboardInterrupt])
def test_it_comes_back_when_a_check_ends_meanwhile(api, fleet, ending):
    with pytest.raises(ending), without_typha(fleet):
        raise ending
    assert api.pods == 2


def test_whoever_is_told_to_end_scales_it_back_first(api, fleet):
    before = signal.getsignal(signal.SIGTERM)
    with pytest.raises(KeyboardInterrupt), without_typha(fleet):
        signal.raise_signal(signal.SIGTERM)
    assert api.pods == 2
    assert signal.getsignal(signal.SIGTERM) is before


def test_what_a_dead_process_left_at_zero_is_scaled_back_from_its_journal(api, fleet):
    with without_typha(fleet):
        remedies = journal_of(fleet).read().remedies
    journal_of(fleet).write("unit", "calico-typha scaled to zero", remedies)
    api.update(f"{TYPHA}/scale", {"spec": {"replicas": 0}})
    # By the next check as by the next run: it is whole before it is taken away again.
    with without_typha(fleet):
        assert journal_of(fleet).read().remedies == remedies
    assert api.pods == 2


def test_one_that_somebody_has_scaled_up_meanwhile_is_left_as_it_is(api, fleet):
    with without_typha(fleet):
        api.replicas = api.pods = 3
    assert api.replicas == 3


def test_pods_that_do_not_go_are_told_and_the_replicas_asked_for_again(api, fleet):
    api.stuck = True
    with pytest.raises(OutageError, match="not gone in time"), without_typha(fleet):
        pytest.fail("it is not gone")
    assert api.replicas == 2


def test_nothing_is_taken_away_where_nothing_is(api, fleet):
    api.replicas = 0
    with pytest.raises(OutageError, match="no replicas"), without_typha(fleet):
        pytest.fail("there is nothing to lose")
    assert journal_of(fleet).read() is None
