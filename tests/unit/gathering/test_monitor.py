"""The threads that keep the change log current."""

from queue import Queue
from threading import Event
from unittest.mock import Mock

from meshproof.gathering.monitor import ChangeMonitor
from meshproof.kube.view import NODES, Change
from meshproof.model.availability import Problem, State
from meshproof.probes.runtime.probe_pods import ProbeSet, UnprobedNode
from tests.topologies import aws_calico


def test_a_change_is_written_without_a_call_of_flush():
    plan, written, polled, pending = aws_calico("demo").plan, Queue(), Event(), []

    def changes(kind, _since):
        if kind != NODES:
            return []
        found = [pending.pop()] if pending else []
        polled.set()
        return found

    cluster = Mock(items=lambda _: [], view=Mock(changes=changes))
    clusters = Mock(
        reachable_regions=[plan.regions[0].name],
        unreachable=(),
        fleet=Mock(plan=plan),
        run_id="run",
        cluster=lambda _: cluster,
    )
    monitor = ChangeMonitor(clusters, Mock(closed=False, set_changes=written.put))
    monitor.start()
    try:
        polled.wait()
        pending.append(Change(at=1, before={"metadata": {"name": "one"}}, after=None))
        assert "node one" in str(written.get()[0])
    finally:
        monitor.stop()


def test_a_node_that_was_only_slow_is_no_longer_lost(monkeypatch):
    monkeypatch.setattr("meshproof.gathering.monitor.read_unavailable_nodes", lambda *_: {"slow": "it is needed"})
    monitor = ChangeMonitor(Mock(), Mock())
    silent = UnprobedNode("east", "slow", Problem(State.KUBELET_SILENT, ""))
    monitor.end_setup(ProbeSet("run", "meshproof", "", (), unprobed=(silent,)))
    assert list(monitor._lost_in_setup.values()) == [{"slow": "it is needed"}]
    monitor.end_setup(ProbeSet("run", "meshproof", "", ()))
    assert not monitor._lost_in_setup
