"""What the database's observer does when the run is stopped."""

from concurrent.futures import CancelledError
from contextlib import closing
from unittest.mock import Mock

import pytest

from meshproof.kube.errors import ExecFailed
from meshproof.model.fleet import Capability, DatabaseAccess, Fleet
from meshproof.probes.observers.formation.database import observe_database
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbeSet
from tests.topologies import aws_calico


@pytest.fixture
def api(make_api):
    with make_api() as double:
        yield double


def test_failed_attempt_is_not_repeated(api, tmp_path, monkeypatch):
    plan = aws_calico("unit", regions=2).plan
    handles = (api.handle(tmp_path, plan.regions[0].name),)
    fleet = Fleet(plan, "test", handles, frozenset(Capability), database=DatabaseAccess("root", "ca.crt"))

    def stop_and_fail(*_):
        clusters.cancel()
        raise ExecFailed("the relay ended")

    database = Mock(observe=Mock(side_effect=stop_and_fail))
    monkeypatch.setattr(f"{observe_database.__module__}.open_database", lambda *_: database)
    with closing(Clusters(fleet, "run")) as clusters, pytest.raises(CancelledError):
        observe_database(clusters, ProbeSet("run", "meshproof", "", ()))
    assert database.observe.call_count == 1
