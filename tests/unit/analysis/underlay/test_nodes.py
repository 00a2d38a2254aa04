"""Test the judges of node connectivity, port exposure, sysctls, capacity, clocks and peering loss."""

from dataclasses import dataclass, replace
from functools import cache
from ipaddress import IPv4Address

import pytest

from analysis.core.fleet import Stand
from analysis.core.plan import Cni
from analysis.core.verdict import Outcome
from analysis.facts import (
    ClockOffset,
    Door,
    Gap,
    Instance,
    KernelSetting,
    Knock,
    Networks,
    OutsideKnock,
    Pod,
    ProbeOutcome,
    ProbeProtocol,
    Service,
    Trace,
    Underlay,
)
from analysis.underlay.nodes import (
    PairTrial,
    PeeringLoss,
    Phase,
    judge_administration,
    judge_clocks,
    judge_closed_to_the_internet,
    judge_cluster_ports,
    judge_kernel_settings,
    judge_mesh_ports,
    judge_node_sizes,
    judge_nodes_answer,
    judge_peering_lost,
    judge_private_paths,
    judge_reflector_ports,
)
from analysis.underlay.ports import CONTROL_PLANE, TYPHA_LABEL, plan_doors
from tests.unit.analysis.world import gone, perfect, where

OPEN, REFUSED, DROPPED = ProbeOutcome.OPEN, ProbeOutcome.REFUSED, ProbeOutcome.DROPPED
INCONCLUSIVE = ProbeOutcome.INCONCLUSIVE
EAST, OHIO, WEST = "us-east-1", "us-east-2", "us-west-1"
GIB = 1 << 30


@dataclass(frozen=True)
class Scene:
    """The inputs of the node judges."""

    world: object
    underlay: Underlay
    networks: Networks

    def edit(self, collection, change, where=lambda item: True):
        items = getattr(self.underlay, collection)
        assert any(map(where, items)), f"nothing to change in {collection}"
        changed = [change(item) if where(item) else item for item in items]
        kept = tuple(item for item in changed if item is not None)
        return replace(self, underlay=replace(self.underlay, **{collection: kept}))

    def world_edit(self, *arguments):
        return replace(self, world=self.world.edit(*arguments))


@cache
def scene(cni=Cni.CALICO_BGP):
    """Build conforming facts."""
    world = perfect()
    world = world.edit(
        "inventory",
        "nodes",
        lambda node: replace(
            node,
            labels=(*node.labels, *([(CONTROL_PLANE, "")] if node.name.endswith("-1") else [])),
            cpu=4000,
            memory=8 * GIB,
        ),
    )
    world = world.add(
        "inventory",
        "pods",
        *(
            Pod(
                region,
                "calico-system",
                f"typha-{region}",
                f"{region}-node-2",
                None,
                True,
                "Running",
                True,
                (TYPHA_LABEL,),
            )
            for region in (EAST, OHIO, WEST)
        ),
    )
    world = world.add(
        "inventory",
        "services",
        *(
            Service(region, "kube-system", "clustermesh-apiserver", None, "NodePort", (2379,), (32379 + index,))
            for index, region in enumerate((EAST, OHIO, WEST))
        ),
    )
    world = replace(world, plan=replace(world.plan, cni=cni))
    port_plan = plan_doors(world.plan, world.inventory)
    nodes = port_plan.endpoints
    public = {end: IPv4Address(f"198.18.0.{index}") for index, end in enumerate(nodes, 1)}
    outside = [
        OutsideKnock(vantage, end.region, end.node, str(public[end]), role, ProbeProtocol.TCP, port, outcome)
        for vantage, outcome in ((Stand.OPERATOR, OPEN), (Stand.INTERNET, DROPPED))
        for end in nodes
        for role, port in port_plan.outside(vantage, end.address)
    ]
    settings = (
        ("net.ipv4.ip_forward", "1"),
        ("net.bridge.bridge-nf-call-iptables", "1"),
        ("module br_netfilter", "loaded"),
    )
    underlay = Underlay(
        traces=tuple(
            Trace(a, b, (IPv4Address("10.0.1.1"), None, b.address), reached=True)
            for a in nodes
            for b in nodes
            if a.region != b.region
        ),
        port_probes=tuple(
            Knock(probe.source, probe.target, probe.role, probe.port, OPEN) for probe in port_plan.knockers
        ),
        outside=tuple(outside),
        vantages=(Stand.OPERATOR, Stand.INTERNET),
        settings=tuple(
            KernelSetting(end.region, end.node, name, value, value) for end in nodes for name, value in settings
        ),
        clocks=tuple(ClockOffset(end.region, end.node, 0.001 * index, 0.004) for index, end in enumerate(nodes)),
    )
    networks = Networks((), instances=tuple(Instance(end.region, end.node, end.address, public[end]) for end in nodes))
    return Scene(world, underlay, networks)


JUDGES = {
    6: lambda s: judge_nodes_answer(s.world.plan, s.world.inventory, s.world.reachability),
    7: lambda s: judge_private_paths(s.world.plan, s.underlay),
    9: lambda s: judge_reflector_ports(
        s.world.plan, s.world.inventory, s.world.configuration, s.world.routing, s.underlay
    ),
    11: lambda s: judge_mesh_ports(s.world.plan, s.world.inventory, s.underlay),
    12: lambda s: judge_administration(s.world.plan, s.underlay),
    14: lambda s: judge_closed_to_the_internet(s.underlay, s.networks),
    17: lambda s: judge_kernel_settings(s.world.plan, s.world.inventory, s.underlay),
    18: lambda s: judge_cluster_ports(s.world.plan, s.world.inventory, s.underlay),
    19: lambda s: judge_node_sizes(s.world.plan, s.world.inventory),
    20: lambda s: judge_clocks(s.world.plan, s.world.inventory, s.underlay),
}


def outcomes(case):
    return {number: judge(case).outcome for number, judge in JUDGES.items()}


def only(case):
    """Return the outcomes other than met, by requirement number."""
    return {number: outcome.value for number, outcome in outcomes(case).items() if outcome is not Outcome.MET}


def found(case, number):
    return [f"{finding.subject}: {finding.observed}" for finding in JUDGES[number](case).findings]


@pytest.mark.parametrize("cni", [Cni.CALICO_BGP, Cni.CILIUM_CLUSTERMESH])
def test_conforming_facts_are_met(cni):
    assert only(scene(cni)) == {9: "inconclusive"} if cni is Cni.CILIUM_CLUSTERMESH else not only(scene(cni))


def test_empty_facts_are_inconclusive():
    case = replace(scene(), underlay=Underlay(gaps=(Gap(EAST, "the underlay", "no probe pod"),)), networks=Networks(()))
    case = replace(case, world=case.world.edit("inventory", "nodes", lambda node: replace(node, cpu=None)))
    case = replace(case, world=case.world.edit("reachability", "probes", gone))
    assert set(outcomes(case).values()) == {Outcome.INCONCLUSIVE}


# --- pings and paths ------------------------------------------------------------------------------------------------


def ping_between(a, b, case):
    endpoints = case.world.reachability.endpoints
    return lambda probe: (
        probe.protocol is ProbeProtocol.ICMP
        and endpoints[probe.source].on_host
        and (endpoints[probe.source].node, endpoints[probe.target].node) == (a, b)
    )


def test_names_disconnected_node_pair():
    case = scene()
    pair = ping_between("us-east-1-node-2", "us-east-2-node-3", case)
    case = case.world_edit("reachability", "probes", lambda probe: replace(probe, outcome=DROPPED), pair)
    assert only(case) == {6: "violated"}
    assert found(case, 6) == ["us-east-1-node-2 -> us-east-2-node-3: no answer"]


def test_groups_disconnected_region_into_one_finding():
    case = scene()
    endpoints = case.world.reachability.endpoints
    case = case.world_edit(
        "reachability",
        "probes",
        lambda probe: replace(probe, outcome=DROPPED),
        lambda probe: (
            endpoints[probe.source].on_host
            and endpoints[probe.source].region == EAST
            and endpoints[probe.target].region == OHIO
        ),
    )
    assert found(case, 6) == ["all 4 nodes of us-east-1 -> all 4 nodes of us-east-2: no answer"]


def test_unhealthy_agent_is_inconclusive():
    case = scene()
    pair = ping_between("us-east-1-node-2", "us-east-2-node-3", case)
    case = case.world_edit("reachability", "probes", lambda probe: replace(probe, outcome=DROPPED), pair)
    endpoints = case.world.reachability.endpoints
    case = case.world_edit(
        "reachability",
        "agents",
        lambda agent: replace(agent, loopback_ok=False),
        lambda agent: endpoints[agent.endpoint].on_host and endpoints[agent.endpoint].node == "us-east-1-node-2",
    )
    assert only(case) == {6: "inconclusive"}


def test_missing_ping_is_inconclusive():
    case = scene()
    case = case.world_edit("reachability", "probes", gone, ping_between("us-east-1-node-2", "us-east-2-node-3", case))
    assert only(case) == {6: "inconclusive"}


@pytest.mark.parametrize("hop", ["203.0.113.9", "8.8.8.8"])
def test_public_hop_is_violation(hop):
    case = scene().edit(
        "traces",
        lambda trace: replace(trace, hops=(trace.hops[0], IPv4Address(hop), trace.hops[2])),
        lambda trace: (trace.source.region, trace.target.region) == (EAST, WEST),
    )
    assert only(case) == {7: "violated"}
    (finding,) = found(case, 7)
    assert finding.startswith(f"us-east-1 -> us-west-1: public hop {hop}")


def test_public_hop_in_incomplete_trace_is_violation():
    case = scene().edit(
        "traces", lambda trace: replace(trace, hops=(IPv4Address("203.0.113.9"),), reached=False), lambda trace: True
    )
    assert JUDGES[7](case).outcome is Outcome.VIOLATED


def test_ignores_unresponsive_hops():
    case = scene().edit("traces", lambda trace: replace(trace, hops=(None, None, trace.hops[2])))
    assert not only(case)


def test_incomplete_traces_are_inconclusive():
    case = scene().edit(
        "traces",
        lambda trace: replace(trace, hops=trace.hops[:1], reached=False),
        lambda trace: (trace.source.region, trace.target.region) == (EAST, WEST),
    )
    assert only(case) == {7: "inconclusive"}
    assert found(case, 7) == ["us-east-1 -> us-west-1: 10.0.1.1, and no reply from 10.2.1.10"]


# --- ports ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("role", "number", "message"),
    [
        (Door.MESH_STORE, 11, "all 4 nodes of us-east-1 -> us-east-2-node-1 (mesh-control-plane, 6443): no answer"),
        (Door.KUBELET, 18, None),
        (Door.TYPHA, 18, None),
        (Door.API_SERVER, 18, None),
    ],
)
def test_filtered_port_violates_its_requirement(role, number, message):
    def selects(probe):
        if probe.role is not role:
            return False
        return message is None or (probe.source.region, probe.target.region) == (EAST, OHIO)

    case = scene().edit("port_probes", lambda probe: replace(probe, outcome=DROPPED), selects)
    assert only(case) == {number: "violated"}
    if message:
        assert found(case, number) == [message]


def with_store_at(region, *balancers):
    """Build a Cilium mesh where one region's clustermesh-apiserver has these load balancers and no NodePort."""
    case = scene(Cni.CILIUM_CLUSTERMESH).world_edit(
        "inventory",
        "services",
        lambda service: replace(service, kind="LoadBalancer", node_ports=(), balancers=balancers),
        lambda service: service.region == region,
    )
    port_probes = tuple(
        Knock(probe.source, probe.target, probe.role, probe.port, OPEN) for probe in plan_doors(*planned(case)).knockers
    )
    return replace(case, underlay=replace(case.underlay, port_probes=port_probes))


def planned(case):
    return case.world.plan, case.world.inventory


def test_probes_clustermesh_load_balancer():
    balancer = IPv4Address("10.2.1.200")
    case = with_store_at(WEST, balancer)
    assert JUDGES[11](case).outcome is Outcome.MET
    filtered = case.edit(
        "port_probes", lambda probe: replace(probe, outcome=DROPPED), lambda probe: probe.target.address == balancer
    )
    assert JUDGES[11](filtered).outcome is Outcome.VIOLATED
    assert f"load balancer {balancer} (mesh-control-plane, 2379)" in found(filtered, 11)[0]


def test_unexposed_clustermesh_service_is_inconclusive():
    case = with_store_at(WEST)
    assert JUDGES[11](case).outcome is Outcome.INCONCLUSIVE
    assert WEST in found(case, 11)[0]


@pytest.mark.parametrize("role", [Door.MESH_STORE, Door.KUBELET, Door.BGP])
def test_refused_connection_counts_as_unfiltered(role):
    case = scene().edit("port_probes", lambda probe: replace(probe, outcome=REFUSED), where(role=role))
    assert not only(case)
    assert any("no listener" in warning for judge in JUDGES.values() for warning in judge(case).warnings)


def test_probes_cilium_ports():
    case = scene(Cni.CILIUM_CLUSTERMESH)
    ports = {(probe.target.region, probe.port) for probe in case.underlay.port_probes if probe.role is Door.MESH_STORE}
    assert ports == {(EAST, 32379), (OHIO, 32380), (WEST, 32381)}
    case = case.edit("port_probes", lambda probe: replace(probe, outcome=DROPPED), where(role=Door.HEALTH, port=4240))
    assert JUDGES[18](case).outcome is Outcome.VIOLATED


def test_missing_port_probe_is_inconclusive():
    case = scene().edit(
        "port_probes", gone, lambda probe: probe.role is Door.KUBELET and probe.source.node == "us-east-1-node-2"
    )
    assert only(case) == {18: "inconclusive"}


def silent_bgp(case, selects=lambda probe: True):
    return case.edit(
        "port_probes",
        lambda probe: replace(probe, outcome=DROPPED),
        lambda probe: probe.role is Door.BGP and selects(probe),
    )


def signed(case):
    return case.world_edit("configuration", "peerings", lambda peering: replace(peering, authenticated=True))


def from_reflectors(probe):
    return probe.source.node.endswith("-1")


def test_bgp_timeout_without_md5_is_violation():
    case = silent_bgp(scene(), from_reflectors)
    assert only(case) == {9: "violated"}


def test_md5_uses_probes_from_non_peers():
    assert not only(silent_bgp(signed(scene()), from_reflectors))


def test_md5_timeout_from_all_nodes_is_violation():
    case = silent_bgp(signed(scene()), lambda probe: probe.target.region == WEST)
    assert only(case) == {9: "violated"}


def test_md5_falls_back_to_session_state():
    case = signed(scene())
    case = case.world_edit("inventory", "nodes", gone, lambda node: not node.name.endswith("-1"))
    case = case.edit("port_probes", gone, lambda probe: not from_reflectors(probe))
    case = silent_bgp(case)
    assert JUDGES[9](case).outcome is Outcome.MET
    case = case.world_edit("routing", "sessions", lambda session: replace(session, state="Active"))
    assert JUDGES[9](case).outcome is Outcome.INCONCLUSIVE


# --- from outside ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("outcome", "verdict"), [(DROPPED, "violated"), (REFUSED, "violated"), (INCONCLUSIVE, None)])
def test_administrator_must_connect(outcome, verdict):
    case = scene().edit(
        "outside",
        lambda probe: replace(probe, outcome=outcome),
        where(vantage=Stand.OPERATOR, node="us-west-1-node-3", role=Door.SSH),
    )
    assert only(case).get(12) == verdict


def test_missing_admin_probe_is_inconclusive():
    case = scene().edit("outside", gone, where(vantage=Stand.OPERATOR, region=WEST, role=Door.API_SERVER))
    assert only(case) == {12: "inconclusive"}
    assert found(case, 12) == ["us-west-1: the Kubernetes API: not probed"]


@pytest.mark.parametrize("outcome", [OPEN, REFUSED])
def test_response_to_internet_is_violation(outcome):
    case = scene().edit(
        "outside",
        lambda probe: replace(probe, outcome=outcome),
        where(vantage=Stand.INTERNET, node="us-east-2-node-1", port=2379),
    )
    assert only(case) == {14: "violated"}
    assert found(case, 14)[0].startswith("us-east-2-node-1: etcd, 2379")


def test_internet_timeout_needs_admin_control():
    case = scene().edit(
        "outside", lambda probe: replace(probe, outcome=DROPPED), where(vantage=Stand.OPERATOR, region=EAST)
    )
    assert only(case) == {12: "violated", 14: "inconclusive"}


def test_exposure_of_unlisted_nodes_is_inconclusive():
    case = scene().edit("outside", gone, where(region=EAST))
    case = replace(case, underlay=replace(case.underlay, gaps=(Gap(EAST, "nodes", "API timeout"),)))
    assert JUDGES[14](case).outcome is Outcome.INCONCLUSIVE


def test_private_nodes_need_no_internet_probe():
    case = scene()
    case = replace(
        case,
        underlay=replace(
            case.underlay, outside=tuple(probe for probe in case.underlay.outside if probe.vantage is Stand.OPERATOR)
        ),
        networks=replace(
            case.networks, instances=tuple(replace(i, public_address=None) for i in case.networks.instances)
        ),
    )
    assert JUDGES[14](case).outcome is Outcome.MET


def test_reports_missing_internet_vantage_point():
    case = scene().edit("outside", gone, where(vantage=Stand.INTERNET))
    case = replace(case, underlay=replace(case.underlay, vantages=(Stand.OPERATOR,)))
    assert found(case, 14) == ["the internet: no vantage point"]


# --- settings, sizes, clocks ----------------------------------------------------------------------------------------

FORWARD = {"name": "net.ipv4.ip_forward", "node": "us-east-2-node-3"}
BRIDGE = {"name": "net.bridge.bridge-nf-call-iptables", "node": "us-east-2-node-3"}


@pytest.mark.parametrize(
    ("selector", "change", "message"),
    [
        (FORWARD, {"value": "0"}, "us-east-2-node-3: net.ipv4.ip_forward: 0"),
        (FORWARD, {"persistent": None}, "us-east-2-node-3: net.ipv4.ip_forward: not set at boot"),
        (FORWARD, {"persistent": "0"}, "us-east-2-node-3: net.ipv4.ip_forward: set to 0 at boot"),
        (BRIDGE, {"value": "0"}, "us-east-2-node-3: net.bridge.bridge-nf-call-iptables: 0"),
        (BRIDGE, {"persistent": "0"}, "us-east-2-node-3: net.bridge.bridge-nf-call-iptables: set to 0 at boot"),
    ],
)
def test_detects_disabled_or_volatile_sysctl(selector, change, message):
    case = scene().edit("settings", lambda setting: replace(setting, **change), where(**selector))
    assert only(case) == {17: "violated"}
    assert found(case, 17) == [message]


def test_br_netfilter_may_be_absent():
    case = scene().edit("settings", lambda setting: replace(setting, value="", persistent=None), where(**BRIDGE))
    assert not only(case)


def test_unread_sysctl_files_are_inconclusive():
    case = scene().edit("settings", lambda setting: replace(setting, persistent=None, persistence_known=False))
    assert only(case) == {17: "inconclusive"}


@pytest.mark.parametrize("size", [{"cpu": 400}, {"memory": GIB // 2}])
def test_detects_insufficient_capacity(size):
    case = scene().world_edit("inventory", "nodes", lambda node: replace(node, **size), where(name="us-west-1-node-4"))
    assert only(case) == {19: "violated"}
    assert found(case, 19)[0].startswith("us-west-1-node-4: ")


def test_capacity_ignores_database_and_probe_pods():
    case = scene()
    large = Pod(WEST, "kube-system", "large", "us-west-1-node-4", None, False, "Running", True, cpu=3800)
    assert JUDGES[19](replace(case, world=case.world.add("inventory", "pods", large))).outcome is Outcome.VIOLATED
    database = replace(large, namespace=WEST, name="cockroachdb-0")
    probe = replace(large, labels=(("meshproof/owned", "true"),))
    assert not only(replace(case, world=case.world.add("inventory", "pods", database, probe)))


def test_ignores_unschedulable_node():
    case = scene().world_edit(
        "inventory", "nodes", lambda node: replace(node, cpu=400, takes_pods=False), where(name="us-west-1-node-1")
    )
    assert not only(case)


def test_capacity_is_not_tested_without_requests():
    case = scene()
    database = replace(case.world.plan.database, cpu=None, memory=None)
    case = replace(case, world=replace(case.world, plan=replace(case.world.plan, database=database)))
    assert JUDGES[19](case).outcome is Outcome.NOT_TESTED


@pytest.mark.parametrize(("offset", "message"), [(1.5, "1.49 s ahead of"), (-0.3, "304 ms behind")])
def test_reports_clock_offset_and_uncertainty(offset, message):
    case = scene().edit("clocks", lambda clock: replace(clock, offset=offset), where(node="us-east-2-node-3"))
    assert only(case) == {20: "violated"}
    (finding,) = found(case, 20)
    assert finding == f"us-east-2-node-3: {message} the median (uncertainty 4 ms)"


def test_uncertain_offset_is_inconclusive():
    case = scene().edit("clocks", lambda clock: replace(clock, uncertainty=0.4), where(node="us-east-2-node-3"))
    assert only(case) == {20: "inconclusive"}


def test_offset_beyond_uncertainty_is_violation():
    case = scene().edit(
        "clocks", lambda clock: replace(clock, offset=9.0, uncertainty=0.4), where(node="us-east-2-node-3")
    )
    assert only(case) == {20: "violated"}


# --- a lost peering -------------------------------------------------------------------------------------------------


def loss(**changes):
    """Judge a conforming experiment, with outcomes overridden by "PHASE SOURCE TARGET"."""
    plan = scene().world.plan
    pings = []
    for phase in Phase:
        for a, b in plan.ordered_pairs():
            cut = phase is Phase.WITHOUT and {a.name, b.name} == {EAST, OHIO}
            pings.append(
                PairTrial(
                    phase, a.name, b.name, changes.get(f"{phase.name} {a.name} {b.name}", DROPPED if cut else OPEN)
                )
            )
    return judge_peering_lost(plan, PeeringLoss(EAST, OHIO, tuple(pings)))


@pytest.mark.parametrize(
    ("change", "outcome", "verdict"),
    [
        (None, OPEN, "met"),
        (f"WITHOUT {EAST} {OHIO}", OPEN, "violated"),
        (f"WITHOUT {EAST} {WEST}", DROPPED, "violated"),
        (f"AFTER {OHIO} {EAST}", DROPPED, "violated"),
        (f"BEFORE {OHIO} {EAST}", DROPPED, "inconclusive"),
        (f"WITHOUT {WEST} {OHIO}", INCONCLUSIVE, "inconclusive"),
    ],
)
def test_peering_loss_disconnects_only_its_pair(change, outcome, verdict):
    assert loss(**({change: outcome} if change else {})).outcome.value == verdict


def test_every_port_of_a_node_needs_its_own_probe():
    case = scene()
    for attempt in (probe for probe in case.underlay.port_probes if probe.role is Door.KUBELET):
        underlay = case.edit("port_probes", gone, attempt.__eq__).underlay
        assert judge_cluster_ports(case.world.plan, case.world.inventory, underlay).outcome is Outcome.INCONCLUSIVE
