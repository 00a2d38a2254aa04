"""A sweep says of no port that it is closed unless it was tried."""

from ipaddress import IPv4Address
from types import SimpleNamespace

import pytest

from analysis.core.plan import AllowedFlow, PolicyPlan, PolicyRole
from analysis.facts import Participant, Party
from kube.errors import ProbeError
from probes.observers.policy import port_scan
from probes.observers.policy.flows import Side
from probes.observers.policy.matrix import Scene
from probes.observers.policy.port_scan import SweepWidth, sweep
from probes.runtime.agent_client import AgentRun
from probes.runtime.probe_pods import ProbePod

SQL = 26257
POLICY = PolicyPlan((PolicyRole("database", "app", "db"),), (AllowedFlow("database", "database", (SQL,)),))


def database_pod(region, address):
    pod = ProbePod(region, "n1", "meshproof", "db", on_host=False, address=IPv4Address(address))
    return Side(Participant(region, Party.ROLE, pod.name, pod.address, "database"), pod)


@pytest.fixture
def swept(monkeypatch):
    """What is told of two regions, where opening doors for UDP and knocking at them comes to that."""

    def of(doors, outcome):
        def run_agent(_cluster, _namespace, _pod, operations, **_):
            count = len(operations[1]["batches"][0]["targets"])
            batch = {"count": count, "columns": {"outcome": {"values": [outcome], "index": None}}}
            streams = {"reached": [SQL], "undecided": [], "seconds": 1.0}
            return AgentRun((streams, {"batches": [batch], "seconds": 1.0}), "", 0)

        monkeypatch.setattr(port_scan, "_open", lambda *_: doors)
        monkeypatch.setattr(port_scan, "run_agent", run_agent)
        mesh = SimpleNamespace(run_id="run", each=lambda items, _, work: [(item, work(None, item)) for item in items])
        sides = database_pod("east", "10.1.0.1"), database_pod("west", "10.2.0.1")
        return sweep(mesh, Scene(POLICY, services_routed=False, sides=sides), SweepWidth.SAMPLE)

    return of


@pytest.mark.parametrize("doors", [ProbeError("the exec broke"), ()])
def test_without_listeners_udp_is_a_gap_and_tcp_is_swept_all_the_same(swept, doors):
    told = swept(doors, "dropped")
    assert [each.protocol for each in told.sweeps] == ["TCP", "TCP"]
    assert {(gap.region, gap.parts) for gap in told.gaps} == {("east", ("sweeps",)), ("west", ("sweeps",))}


@pytest.mark.parametrize(
    ("outcome", "reached", "undecided"), [("dropped", (), ()), ("open", (7,), ()), ("inconclusive", (), (7,))]
)
def test_a_datagram_of_unknown_fate_is_not_one_that_was_stopped(swept, outcome, reached, undecided):
    told = swept((7,), outcome)
    assert {(each.reached, each.undecided) for each in told.sweeps if each.protocol == "UDP"} == {(reached, undecided)}
    assert not told.gaps
