"""Tables that pods reduce to digests give the same facts as complete ones, for fewer bytes."""

import os
import shutil
import subprocess
from collections import Counter
from pathlib import Path

import pytest

from meshproof.analysis.parsers.bird import parse_routes
from meshproof.analysis.parsers.cilium import parse_identities, parse_ipcache, parse_nodes, parse_tunnels
from meshproof.kube.errors import ExecFailed
from meshproof.probes.agent.digests import reduce_rows
from meshproof.probes.observers.calico.routing import observe_routing
from meshproof.probes.observers.cilium.api import Table, query_agents
from meshproof.probes.observers.cilium.forwarding import map_commands
from meshproof.probes.runtime.cni_api import AgentPod
from meshproof.probes.runtime.tables import BUCKET_END, SharedTable, reducing_command
from tests.topologies import SAMPLES
from tests.unit.probes.replayed_mesh import ReplayedMesh

pytestmark = pytest.mark.slow

TESTS = Path(__file__).parents[3]
ROWS = [f"10.0.{number}.0/24 * [a] \\n é\t{number}" for number in range(40)]
CHANGED = [*ROWS[:7], *ROWS[8:], ROWS[30], "10.0.2", "  first", "last"]


@pytest.fixture(autouse=True)
def reduce_small_tables(monkeypatch):
    """Also read one node at a time, so that all but the first two are offered digests."""
    monkeypatch.setattr("meshproof.probes.runtime.tables.MAX_PLAIN_BYTES", 0)
    monkeypatch.setattr("meshproof.probes.runtime.clusters.MAX_CONCURRENT_EXECS", 1)


@pytest.fixture
def shared():
    table = SharedTable()
    for _ in range(2):
        table.read("", reduce_rows(ROWS, ""), str.splitlines)
    return table


@pytest.fixture
def install(tmp_path, monkeypatch):
    def write(name, script):
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)

    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    return write


def reduce_in_shell(folder, known, shell="sh"):
    (folder / "rows").write_text(reduce_rows(CHANGED, ""))
    command, stdin = reducing_command(f'reduce "$known0" <{folder}/rows', [known])
    return subprocess.run([shell, *command[1:]], input=stdin, capture_output=True).stdout.decode()


def pod(number):
    metadata = {"namespace": "kube-system", "name": f"pod-{number}", "labels": {"k8s-app": "calico-node"}}
    return {"metadata": metadata, "spec": {"nodeName": f"n{number}"}, "status": {"phase": "Running"}}


@pytest.mark.parametrize("shell", ["sh", "bash"])
def test_shell_and_agent_send_only_the_buckets_that_differ(shared, tmp_path, shell):
    known = shared.known()
    output = reduce_in_shell(tmp_path, known, shell)
    assert output == reduce_rows(CHANGED, known)
    assert not all(row in output for row in CHANGED)
    assert [row for bucket in shared.read(known, output, str.splitlines) for row in bucket] == sorted(CHANGED)


@pytest.mark.parametrize("coreutils", [True, False])
def test_image_without_sha256sum(shared, tmp_path, install, coreutils):
    install("coreutils", f"exec {shutil.which('sha256sum')}" if coreutils else "exit 127")
    install("sha256sum", "exit 127")
    known = shared.known()
    output = reduce_in_shell(tmp_path, known)
    assert (output == reduce_rows(CHANGED, known)) is coreutils
    assert [row for bucket in shared.read(known, output, str.splitlines) for row in bucket] == sorted(CHANGED)


def test_incomplete_table_is_an_error(shared, tmp_path, install):
    install("sort", "exit 127")
    known = shared.known()
    for output in (reduce_in_shell(tmp_path, known), reduce_rows(ROWS, known).replace(BUCKET_END, f"{BUCKET_END}0", 1)):
        with pytest.raises(ExecFailed, match="valid parts"):
            shared.read(known, output, str.splitlines)


@pytest.mark.parametrize(
    "listing",
    ["cases/real_calico/bird-route-all-services.txt", *(f"unit/analysis/parsers/bird/{n}-routes.txt" for n in "123")],
)
def test_bird_routes_are_unchanged(make_mesh, make_cluster, install, listing):
    install("birdcl", f'case "$*" in *route*) cat {TESTS / listing};; *) echo "BIRD 2.0.12 ready."; esac')
    facts = observe_routing(make_mesh(make_cluster("us-east-1", {"/api/v1/pods": list(map(pod, range(3)))})), None)
    routes = parse_routes((TESTS / listing).read_text())
    expected = [route.rib_route("us-east-1", f"n{number}") for number in range(3) for route in routes]
    assert not facts.gaps
    assert by_prefix(facts.routes) == by_prefix(expected)


@pytest.mark.parametrize(("code", "down"), [(124, ["n0"]), (1, [])])
def test_bird_is_down_if_birdcl_times_out(make_mesh, make_cluster, install, code, down):
    install("timeout", f"exit {code}")
    facts = observe_routing(make_mesh(make_cluster("us-east-1", {"/api/v1/pods": [pod(0)]})), None)
    assert ([workload.node for workload in facts.down], len(facts.gaps)) == (down, 1)


def by_prefix(routes):
    return sorted(routes, key=lambda route: (route.node, route.prefix))


@pytest.mark.parametrize(
    ("name", "output", "parse"),
    [
        ("nodes", (TESTS / "cases/real_cilium/node-list.json").read_text(), parse_nodes),
        ("nodes", (TESTS / "cases/real_cilium/identity-list.json").read_text(), parse_identities),
        ("nodes", "[]\n", parse_nodes),
        (
            "tunnels",
            '{\n  "10.0.1.0": [\n    "10.1.1.4:0"\n  ],\n  "10.0.2.0": [\n    "10.1.1.5:0"\n  ]\n}',
            parse_tunnels,
        ),
        ("ipcache", "IP PREFIX/ADDRESS IDENTITY\n10.0.1.0/24  identity=2 tunnelendpoint=10.1.1.4  \n", parse_ipcache),
    ],
    ids=["nodes", "identities", "empty", "tunnels", "ipcache"],
)
def test_cilium_tables_are_unchanged(make_mesh, make_cluster, install, tmp_path, name, output, parse):
    (tmp_path / "output").write_text(output)
    install("cilium-dbg", f"cat {tmp_path}/output")
    commands = {"first": Table("echo []"), name: map_commands(SAMPLES["azure-cilium"]("unit").plan)[name]}
    agents = [AgentPod("us-east-1", "n", pod(number)) for number in range(3)]
    results = query_agents(make_mesh(make_cluster("us-east-1")), agents, commands, lambda out: out[name].read(parse))
    assert [Counter(table) for _, table in results] == [Counter(parse(output))] * 3


@pytest.mark.parametrize("profile", ["aws-calico", "azure-cilium"])
def test_replayed_mesh_has_the_same_facts_with_and_without_digests(profile, monkeypatch):
    def gather():
        routing, forwarding = ReplayedMesh(profile, 10).gather().values()
        assert (len(forwarding.routes), routing.gaps, forwarding.gaps) == (30 * 30, (), ())
        return Counter(routing.routes), Counter(forwarding.routes), set(forwarding.filter_sets)

    reduced = gather()
    monkeypatch.setattr("meshproof.probes.runtime.tables.MAX_PLAIN_BYTES", 1 << 30)
    assert reduced == gather()


@pytest.mark.parametrize("profile", ["aws-calico", "azure-cilium"])
def test_growth_with_twice_the_nodes(profile):
    half, whole = (ReplayedMesh(profile, count) for count in (16, 32))
    half.gather(), whole.gather()
    assert whole.cost["requests"] <= 2 * half.cost["requests"]
    assert whole.cost["bytes"] <= 2**1.5 * half.cost["bytes"]
