"""The outage timer is on in provisioned environments, and gets its account from the run."""

from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from meshproof.gathering import timer_account
from meshproof.kube.errors import ApiError
from meshproof.provision.environment.file import load_environment
from meshproof.provision.provider import allow_disruption
from meshproof.provision.providers.attach import planned_fleet

EXAMPLES = Path(__file__).parents[3] / "examples/environments"


@pytest.fixture
def api(monkeypatch):
    api = Mock(patch=Mock(side_effect=ApiError("east", "/", 404, "not found")))
    monkeypatch.setattr(timer_account, "connected", lambda _handle: nullcontext(api))
    return api


def fleet_of(provider):
    fleet = planned_fleet(load_environment(EXAMPLES / f"provision-{provider}.yaml", kubeconfigs=False))
    return allow_disruption(fleet, fleet.plan.name)


@pytest.mark.parametrize("provider", ["aws", "azure", "ssh"])
def test_only_the_timer_is_granted_and_only_to_scale(api, provider):
    fleet = fleet_of(provider)
    timer_account.grant_timers(fleet)
    created = [call.args[1] for call in api.create.call_args_list]
    accounts = [item["metadata"]["name"] for item in created if item["kind"] == "ServiceAccount"]
    assert accounts == ["outage-timer"] * len(fleet.clusters)
    assert {subject["name"] for item in created for subject in item.get("subjects", ())} == {"outage-timer"}
    rules = [rule for item in created for rule in item.get("rules", ())]
    assert {group for rule in rules for group in rule["apiGroups"]} == {"apps"}
    assert "statefulsets/scale" in {resource for rule in rules for resource in rule["resources"]}
    api.delete.assert_not_called()


@pytest.mark.parametrize("change", [{"provider": "attach"}, {"provider": "lab"}, {"outage_timer": False}])
def test_nothing_is_created_elsewhere(api, change):
    timer_account.grant_timers(replace(fleet_of("ssh"), **change))
    assert api.mock_calls == []
