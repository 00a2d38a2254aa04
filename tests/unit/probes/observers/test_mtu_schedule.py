"""The MTU observer reserves the network for all its traffic, and not while it waits."""

from threading import Lock
from unittest.mock import Mock

from meshproof.model.database_condition import HEALTHY
from meshproof.probes.observers.mtu import path_mtu
from meshproof.probes.runtime.probe_pods import ProbeSet


def test_the_wait_for_the_database_is_no_bulk_traffic(monkeypatch):
    reservation, steps = Lock(), []

    def step(name, result):
        return lambda *_: (steps.append((name, reservation.locked())), result)[1]

    for name, result in (("_search_paths", []), ("_run_transfers", []), ("observe_database_pods", ((), ()))):
        monkeypatch.setattr(path_mtu, name, step(name, result))
    clusters = Mock(regions=(), run_id="run", bulk_traffic=lambda: reservation, **{"fleet.full_mesh_limit": 10})
    clusters.database_condition = step("wait", HEALTHY)

    path_mtu.observe_mtu(clusters, ProbeSet("run", "meshproof", "", ()))

    assert set(steps) == {
        ("_search_paths", True),
        ("wait", False),
        ("_run_transfers", True),
        ("observe_database_pods", True),
    }
