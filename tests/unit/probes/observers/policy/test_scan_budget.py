"""A full port scan needs a data plane that keeps no state for it, or a request and known room."""

from ipaddress import IPv4Address
from unittest.mock import Mock

import pytest

from meshproof.kube.errors import ApiError
from meshproof.model.database_condition import DatabaseCondition
from meshproof.model.facts import Conntrack, ConntrackTable, Gap, Participant, PeerKind, Policies
from meshproof.model.facts.policy import ScanWidth
from meshproof.model.facts.quality import DataPlane
from meshproof.probes.observers.policy.scan_budget import ScanBudget, read_scan_budget
from tests.unit.analysis.policy.conformance import policy_world as world

NODE = "us-east-1", "n1"
POD = Participant(NODE[0], PeerKind.MEMBER, "db", IPv4Address("10.1.0.1"), "database", NODE[1])
CALICO, CILIUM = {"name": "calico-node"}, {"name": "cilium-agent"}
BPF = {"bpfEnabled": True}


def aws(enabled):
    return {"name": "aws-eks-nodeagent", "args": [f"--enable-network-policy={enabled}"]}


@pytest.fixture
def default_objection(make_mesh):
    def read(containers, felix, policies=()):
        def items(path):
            if path.endswith("/pods"):
                return [
                    {"spec": {"hostNetwork": True, "nodeName": "n1", "containers": [container]}}
                    for container in containers
                ]
            if felix is None:
                raise ApiError(NODE[0], path, 403, "forbidden")
            return [{"metadata": {"name": name}, "spec": spec} for name, spec in felix.items()]

        mesh = make_mesh(Mock(region=NODE[0], items=items, get=lambda _path: {}))
        mesh.port_scan_width = "auto"
        budget = read_scan_budget(mesh, None, Policies(policies, ()))
        assert bool(budget.gaps) == (CALICO in containers and felix is None)
        return budget.reserve(POD, POD, rate=5000)

    return read


@pytest.mark.parametrize(
    ("containers", "felix", "tracker"),
    [
        ([CALICO], {"default": {}, "node.n2": BPF}, None),
        ([CALICO, aws("false")], {}, None),
        ([CALICO | {"envFrom": [{"configMapRef": {"name": "kubernetes-services-endpoint"}}]}], {}, None),
        ([{"name": "azure-npm"}], None, None),
        ([CALICO], {"default": BPF}, DataPlane.CALICO_EBPF),
        ([CALICO], {"node.n1": BPF}, DataPlane.CALICO_EBPF),
        ([CALICO | {"env": [{"name": "FELIX_BpfEnabled", "value": "Yes"}]}], {}, DataPlane.CALICO_EBPF),
        ([CALICO | {"env": [{"name": "FELIX_BPFENABLED", "valueFrom": {}}]}], {}, DataPlane.UNKNOWN),
        ([CALICO | {"envFrom": [{"secretRef": {"name": "felix"}}]}], {}, DataPlane.UNKNOWN),
        ([CALICO], {"default": {"useInternalDataplaneDriver": False}}, DataPlane.UNKNOWN),
        ([CALICO], None, DataPlane.UNKNOWN),
        ([CALICO, CILIUM], {}, DataPlane.CILIUM),
        ([CILIUM, aws("false")], None, DataPlane.CILIUM),
        ([CALICO, aws("true")], {}, DataPlane.AWS_EBPF),
        ([{"name": "antrea-ovs"}], None, DataPlane.OVS),
        ([{"name": "kube-proxy"}], None, DataPlane.UNKNOWN),
    ],
)
def test_the_default_is_a_full_scan_only_on_netfilter(default_objection, containers, felix, tracker):
    objection = default_objection(containers, felix)
    assert objection.startswith(tracker.value) if tracker else not objection


def test_the_default_is_a_sample_if_packets_are_logged(default_objection):
    policy = world.policy_object(NODE[0], {"ingress": [{"action": "Log"}]})
    assert "logs packets" in default_objection([CALICO], {}, (policy,))


def table(entries, limit, name="ct4_global"):
    return ConntrackTable(*NODE, entries, limit, 8000, True, name)


@pytest.mark.parametrize(
    ("plane", "conntrack", "allowed"),
    [
        (DataPlane.NETFILTER, Conntrack(), 4),
        (DataPlane.CILIUM, Conntrack(), 0),
        (DataPlane.CILIUM, Conntrack((table(79_440, 131_072),)), 0),
        (DataPlane.CILIUM, Conntrack((table(2_810, 262_144), table(0, 65_536, "ct_any4_global"))), 1),
        (DataPlane.CILIUM, Conntrack((table(2_810, 524_288),)), 3),
        (DataPlane.CILIUM, Conntrack((table(0, 524_288), table(60_000, 131_072, ""))), 0),
        (DataPlane.CILIUM, Conntrack((table(0, 524_288),), gaps=(Gap.of_node(*NODE, "conntrack", "timeout"),)), 0),
        *((plane, Conntrack((table(0, 1 << 20, ""),)), 0) for plane in DataPlane if plane is not DataPlane.NETFILTER),
    ],
)
def test_requested_scans_of_four_pods_share_the_known_room_of_their_node(plane, conntrack, allowed):
    budget = ScanBudget(ScanWidth.INGRESS, {NODE: plane}, conntrack)
    assert [budget.reserve(POD, POD, rate=5000) for _ in range(4)].count("") == allowed


@pytest.mark.parametrize(("width", "rounds"), [(ScanWidth.AUTO, 1), (ScanWidth.INGRESS, 2)])
def test_room_for_one_scan_is_used_only_on_request_and_once(width, rounds):
    budget = ScanBudget(width, {NODE: DataPlane.CILIUM}, Conntrack((table(0, 262_144),)), rounds=rounds)
    assert budget.reserve(POD, POD, rate=5000)


@pytest.mark.parametrize("width", sorted(set(ScanWidth) - {ScanWidth.NONE, ScanWidth.SAMPLE}))
def test_a_degraded_database_gets_no_full_scan(width):
    mesh = Mock(port_scan_width=width.value, database_condition=lambda: DatabaseCondition("down", degraded=True))
    assert "withheld" in read_scan_budget(mesh, None, Policies((), ())).reserve(POD, POD, rate=5000)
