"""Every real database pod is scanned: in full only from its own node, and between positive controls."""

from contextlib import nullcontext
from ipaddress import IPv4Address
from itertools import chain, repeat
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from meshproof.model.changes import Dependency
from meshproof.model.facts import Participant, PeerKind, ProbeOutcome
from meshproof.model.facts.policy import ScanWidth
from meshproof.model.facts.quality import DataPlane
from meshproof.probes.observers.policy import ingress_scan
from meshproof.probes.observers.policy.flows import FlowEndpoint
from meshproof.probes.observers.policy.matrix import FlowMatrix
from meshproof.probes.observers.policy.scan_budget import ScanBudget
from meshproof.probes.runtime.measurements import MeasurementCache
from tests.unit.probes.observers.policy.test_port_scan import POLICY, scan_result
from tests.unit.probes.request_counter import count_probes
from tests.unit.probes.runtime.test_measurements import change_in


def endpoint(kind, node, role="", **options):
    participant = Participant("east", kind, f"pod-{node}", IPv4Address("10.1.0.1"), role, node)
    return FlowEndpoint(participant, None if kind is PeerKind.MEMBER else Mock(), **options)


ENDPOINTS = (
    endpoint(PeerKind.NO_ROLE, "n1", listener_name="listeners"),
    endpoint(PeerKind.NO_ROLE, "n2", scan_only=True),
    endpoint(PeerKind.ROLE, "n1", "database"),
    *(endpoint(PeerKind.MEMBER, node, "database") for node in ("n1", "n2", "n3")),
)
MATRIX = FlowMatrix(POLICY, services_routed=False, endpoints=ENDPOINTS)


@pytest.fixture
def scan(monkeypatch):
    measurements = MeasurementCache(Dependency.WORKLOADS)

    def run(width, controls=(), second=DataPlane.NETFILTER, results=(), repeated=False):
        outcomes = iter(controls)
        if repeated:
            measurements.prepare_repetition([change_in("east")])

        def probe_flows(_clusters, endpoints, flows):
            assert not any(endpoint.listener_name for endpoint in endpoints), (
                "this would reset the counters of other probes"
            )
            return SimpleNamespace(trials=[SimpleNamespace(outcome=next(outcomes, ProbeOutcome.OPEN))] * len(flows))

        monkeypatch.setattr(ingress_scan, "run_operation", Mock(side_effect=chain(results, repeat(scan_result()))))
        monkeypatch.setattr(ingress_scan, "await_flows", Mock())
        monkeypatch.setattr(ingress_scan, "probe_flows", probe_flows)
        clusters = Mock(run_id="run", each=lambda items, _, work: [(item, work(None, item)) for item in items])
        clusters.measurements, clusters.bulk_traffic = measurements, nullcontext
        budget = ScanBudget(width, {("east", "n1"): DataPlane.NETFILTER, ("east", "n2"): second})
        return ingress_scan.scan_ingress(clusters, MATRIX, budget, ingress_scan.no_role_sources(MATRIX)).port_scans

    return run


@pytest.mark.parametrize(
    ("width", "expected"),
    [
        (ScanWidth.INGRESS, [(0, 3, 65535), (0, 5, 1500), (1, 4, 65535)]),
        (ScanWidth.SAMPLE, [(0, 3, 1500), (0, 5, 1500), (1, 4, 1500)]),
        (ScanWidth.NONE, []),
    ],
)
def test_sources_and_widths(scan, width, expected):
    assert [(sweep.source, sweep.target, len(sweep.ports) or sweep.last) for sweep in scan(width)] == expected


@pytest.mark.parametrize("controls", [[ProbeOutcome.DROPPED], [ProbeOutcome.OPEN, ProbeOutcome.DROPPED]])
def test_controls_must_pass_before_and_after(scan, controls):
    assert [sweep.control for sweep in scan(ScanWidth.INGRESS, controls)] == [False, True, True]


def test_each_node_is_scanned_as_its_data_plane_allows(scan):
    full, _, sampled = scan(ScanWidth.AUTO, second=DataPlane.CILIUM)
    assert (full.ports, len(sampled.ports)) == ((), 1500)
    assert "Cilium" in sampled.limited_by


def test_a_scanning_pod_adds_no_flow_to_the_matrix():
    assert not [flow for flow in MATRIX.flows() if 1 in (flow.source, flow.target)]


def test_a_slow_scan_is_resumed_where_it_stopped(scan):
    stopped = scan_result(reached=[7], undecided=[9, *range(48866, 65536)], timed_out=True)
    sweep = scan(ScanWidth.INGRESS, results=[stopped, scan_result(reached=[50000])])[0]
    assert ingress_scan.run_operation.call_args_list[1].args[2]["ports"] == [(9, 9), (48866, 65535)]
    assert (sweep.reached, sweep.undecided, sweep.timed_out) == ((7, 50000), (), False)
    assert scan(ScanWidth.INGRESS, results=[stopped] * 3)[0].timed_out


@pytest.mark.parametrize(("losses", "lossy"), [([0], False), ([1, 0], False), ([5, 5], False), ([50, 50, 50], True)])
def test_a_scan_that_loses_controls_is_repeated(scan, losses, lossy):
    results = [scan_result(lost_controls=lost, reached=[port]) for port, lost in enumerate(losses, 1)]
    sweep = scan(ScanWidth.INGRESS, results=results)[0]
    assert ([lost for lost, _ in sweep.loss], len(sweep.reached), sweep.lossy) == (losses, len(losses), lossy)


@pytest.mark.parametrize(
    ("first", "full_scans"),
    [
        ({}, 0),
        ({"results": [scan_result(reached=[7])]}, 1),
        ({"results": [scan_result(lost_controls=50)] * 3}, 1),
        ({"results": [scan_result(undecided=[7])] * 3}, 1),
        ({"controls": [ProbeOutcome.DROPPED]}, 1),
    ],
)
def test_only_a_scan_that_did_not_pass_is_repeated_after_a_change(scan, first, full_scans):
    scan(ScanWidth.INGRESS, **first)
    assert sorted(sweep.target for sweep in scan(ScanWidth.INGRESS, repeated=True)) == [3, 4, 5]
    sent = sum(count_probes(call.args[2]) for call in ingress_scan.run_operation.call_args_list)
    assert sent == 65535 * full_scans
