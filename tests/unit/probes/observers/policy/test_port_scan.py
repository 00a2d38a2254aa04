"""Tests that a port scan reports only probed ports as closed."""

from ipaddress import IPv4Address
from types import SimpleNamespace

import pytest

from meshproof.kube.errors import ProbeError
from meshproof.model.changes import Dependency
from meshproof.model.facts import Participant, PeerKind
from meshproof.model.plan import AllowedFlow, PolicyPlan, PolicyRole
from meshproof.probes.observers.policy import port_scan
from meshproof.probes.observers.policy.flows import FlowEndpoint
from meshproof.probes.observers.policy.matrix import FlowMatrix
from meshproof.probes.observers.policy.port_scan import ScanWidth, scan_between_members
from meshproof.probes.observers.policy.scan_budget import ScanBudget
from meshproof.probes.runtime.agent_client import AgentRun
from meshproof.probes.runtime.measurements import MeasurementCache
from meshproof.probes.runtime.probe_pods import ProbePod
from tests.unit.probes.runtime.test_measurements import change_in

SQL = 26257
POLICY = PolicyPlan((PolicyRole("database", "app=db"),), (AllowedFlow("database", "database", (SQL,)),))


def scan_result(**changes):
    ports = {"reached": [], "accepted": [], "undecided": []}
    return {**ports, "timed_out": False, "controls": 100, "lost_controls": 0, "seconds": 1.0, **changes}


def database_pod(region, address):
    pod = ProbePod(region, "n1", "meshproof", "db", on_host=False, address=IPv4Address(address))
    return FlowEndpoint(Participant(region, PeerKind.ROLE, pod.name, pod.address, "database"), pod)


@pytest.fixture
def scan(monkeypatch):
    """Return a function that scans two regions with the given UDP listeners and probe outcome. Each is a repetition."""
    measurements = MeasurementCache(Dependency.WORKLOADS)

    def run(listeners, outcome, width=ScanWidth.SAMPLE):
        def run_agent(_cluster, _namespace, _pod, operations, **_):
            count = len(operations[1]["batches"][0]["targets"])
            batch = {"count": count, "columns": {"outcome": {"values": [outcome], "index": None}}}
            tcp_result = scan_result(reached=[SQL], accepted=[SQL])
            return AgentRun((tcp_result, {"batches": [batch], "seconds": 1.0}), "", 0)

        monkeypatch.setattr(port_scan, "_listen_udp", lambda *_: listeners)
        monkeypatch.setattr(port_scan, "run_agent", run_agent)
        measurements.prepare_repetition([change_in("east")])
        mesh = SimpleNamespace(
            measurements=measurements,
            run_id="run",
            regions=("east", "west"),
            each=lambda items, _, work: [(item, work(None, item)) for item in items],
        )
        endpoints = database_pod("east", "10.1.0.1"), database_pod("west", "10.2.0.1")
        return scan_between_members(
            mesh, FlowMatrix(POLICY, services_routed=False, endpoints=endpoints), ScanBudget(width)
        )

    return run


@pytest.mark.parametrize("listeners", [ProbeError("the exec broke"), ()])
def test_udp_listener_failure_does_not_stop_tcp_scan(scan, listeners):
    result = scan(listeners, "dropped")
    assert [sweep.protocol for sweep in result.port_scans] == ["TCP", "TCP"]
    assert {(gap.region, gap.parts) for gap in result.gaps} == {("east", ("sweeps",)), ("west", ("sweeps",))}


@pytest.mark.parametrize(
    ("outcome", "reached", "undecided"), [("dropped", (), ()), ("open", (7,), ()), ("inconclusive", (), (7,))]
)
def test_classifies_udp_outcomes(scan, outcome, reached, undecided):
    result = scan((7,), outcome)
    assert {(sweep.reached, sweep.undecided) for sweep in result.port_scans if sweep.protocol == "UDP"} == {
        (reached, undecided)
    }
    assert not result.gaps


@pytest.mark.parametrize(
    ("listeners", "outcome", "port"), [((7,), "dropped", 7), ((7,), "open", 9), ((7,), "inconclusive", 9), ((), "", 9)]
)
def test_only_a_scan_that_passed_is_kept_after_a_change(scan, listeners, outcome, port):
    scan(listeners, outcome)
    assert [sweep.ports for sweep in scan((9,), "dropped").port_scans if sweep.protocol == "UDP"] == [(port,)] * 2


def test_a_full_scan_between_regions_needs_known_room(scan):
    assert all(sweep.ports and sweep.limited_by for sweep in scan((7,), "dropped", ScanWidth.ALL).port_scans)
