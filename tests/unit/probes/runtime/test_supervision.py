"""A watch moves to other probe pods during a drain."""

from contextlib import ExitStack
from dataclasses import replace
from datetime import timedelta
from unittest.mock import Mock

import pytest

from meshproof.cli.commands import watch
from meshproof.kube.errors import ApiError
from meshproof.probes.database.tunnel import Tunnels
from meshproof.probes.runtime import deploy
from meshproof.scenarios.watch import monitor
from tests.unit.probes.runtime.test_replacement import NAMESPACE, NODES, PODS, node

REGION = "us-east-1"


def cordon(*nodes):
    for manifest in nodes:
        manifest["spec"] = {"unschedulable": True}


@pytest.mark.parametrize(
    ("change", "nodes", "moves"),
    [
        (lambda objects: objects[PODS].pop(0), ["b", "a"], 1),
        (lambda objects: objects[PODS].pop(1), ["a", "b"], 0),
        (lambda objects: objects[PODS].clear(), ["a", "b"], 1),
        (lambda objects: cordon(objects[NODES][0]), ["b"], 1),
        (lambda objects: cordon(*objects[NODES]), ["a", "b"], 0),
        (lambda objects: objects.update({NODES: ApiError(REGION, "GET", 503, "down")}), ["a", "b"], 0),
    ],
    ids=["evicted", "spare evicted", "all evicted", "cordoned", "all cordoned", "API down"],
)
def test_monitor_and_tunnel_follow_the_pods(make_cluster, make_mesh, monkeypatch, change, nodes, moves):
    objects = {NODES: [node("a"), node("b")], NAMESPACE: {"metadata": {}}, PODS: []}
    cluster = make_cluster(REGION, objects)

    def delete(path, **_):
        if path.startswith(PODS):
            objects[PODS].remove(next(pod for pod in list(objects[PODS]) if path.endswith(pod["metadata"]["name"])))

    cluster.delete = delete
    clusters = make_mesh(cluster, capabilities=())
    monkeypatch.setattr(deploy, "_start_listeners", lambda _cluster, pod, **_: replace(pod, tcp_port=1))
    monkeypatch.setattr(monitor, "Clusters", lambda *_: clusters)
    monkeypatch.setattr(monitor, "ProbeMonitor", Mock())
    monkeypatch.setattr(watch, "journal_probes", Mock())
    with ExitStack() as stack:
        probe_set = watch._deploy(clusters, timedelta(hours=5), stack)
        tunnels = Tunnels(clusters, probe_set)
        stack.callback(tunnels.close)
        tunnel = tunnels._tunnel(REGION)
        supervised = monitor.SupervisedMonitor(clusters, probe_set, None, tunnels)
        supervised._stopped = Mock(wait=Mock(side_effect=[False, False, True]))
        objects[PODS].sort(key=lambda pod: pod["spec"]["nodeName"])
        change(objects)
        supervised._supervise(REGION)

        assert [pod.node for pod in tunnel._pods] == nodes
        assert {pod.name for pod in tunnel._pods} == {pod["metadata"]["name"] for pod in objects[PODS]}
        assert monitor.ProbeMonitor.call_args.args[1].pods[0] == tunnel._pods[0]
        assert len(supervised.replacements[REGION]) == moves
        assert all(pod["spec"]["activeDeadlineSeconds"] > 4 * 3600 for pod in objects[PODS])
    assert objects[PODS] == []
