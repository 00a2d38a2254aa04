"""Test the checks of node connectivity, port exposure, sysctls, capacity, clocks and peering loss."""

from dataclasses import dataclass, replace
from functools import cache
from ipaddress import IPv4Address

import pytest

from meshproof.analysis.underlay.nodes import (
    CONTROL_PLANE,
    TYPHA_LABEL,
    PeeringLoss,
    PeeringPhase,
    RegionPing,
    may_reset_session,
    plan_port_probes,
    skip_port_checks,
)
from meshproof.model.cni import Cni
from meshproof.model.facts import (
    ClockOffset,
    CloudNetworks,
    ExternalPortProbe,
    Gap,
    Instance,
    KernelSetting,
    Pod,
    PortRole,
    ProbeOutcome,
    ProbeProtocol,
    Service,
    Traceroute,
    Underlay,
    UnderlayPortProbe,
)
from meshproof.model.fleet import VantageKind
from meshproof.model.verdict import Outcome
from meshproof.probes.observers.observer import families
from meshproof.suites.underlay.test_vpc import check_peering_lost
from tests.checks import by_requirement, checks_on
from tests.topologies import vary
from tests.unit.analysis.world import healthy_world, remove_item, where

OPEN, REFUSED, DROPPED = ProbeOutcome.OPEN, ProbeOutcome.REFUSED, ProbeOutcome.DROPPED
INCONCLUSIVE = ProbeOutcome.INCONCLUSIVE
EAST, OHIO, WEST = "us-east-1", "us-east-2", "us-west-1"


@dataclass(frozen=True)
class UnderlayCase:
    """The inputs of the node judges."""

    world: object
    underlay: Underlay
    networks: CloudNetworks

    def edit(self, collection, change, where=lambda item: True):
        items = getattr(self.underlay, collection)
        assert any(map(where, items)), f"nothing to change in {collection}"
        changed = [change(item) if where(item) else item for item in items]
        kept = tuple(item for item in changed if item is not None)
        return replace(self, underlay=replace(self.underlay, **{collection: kept}))

    def world_edit(self, *arguments):
        return replace(self, world=self.world.edit(*arguments))


@cache
def healthy_case(cni=Cni.CALICO_BGP):
    """Build conforming facts."""
    world = healthy_world()
    world = world.edit(
        "inventory",
        "nodes",
        lambda node: replace(
            node,
            labels=(*node.labels, *([(CONTROL_PLANE, "")] if node.name.endswith("-1") else [])),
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
    world = replace(world, plan=vary(world.plan, cni=cni))
    port_plan = plan_port_probes(world.plan, world.inventory)
    nodes = port_plan.endpoints
    public = {end: IPv4Address(f"198.18.0.{index}") for index, end in enumerate(nodes, 1)}
    outside = [
        ExternalPortProbe(vantage, end.region, end.node, str(public[end]), role, ProbeProtocol.TCP, port, outcome)
        for vantage, outcome in ((VantageKind.ADMIN, OPEN), (VantageKind.INTERNET, DROPPED))
        for end in nodes
        for role, port in port_plan.external_ports(vantage, end.address)
    ]
    settings = (
        ("net.ipv4.ip_forward", "1"),
        ("net.bridge.bridge-nf-call-iptables", "1"),
        ("module br_netfilter", "loaded"),
    )
    underlay = Underlay(
        traces=tuple(
            Traceroute(a, b, (IPv4Address("10.0.1.1"), None, b.address), reached=True)
            for a in nodes
            for b in nodes
            if a.region != b.region
        ),
        port_probes=tuple(
            UnderlayPortProbe(probe.source, probe.target, probe.role, probe.port, OPEN)
            for probe in port_plan.probe_specs()
        ),
        outside=tuple(outside),
        vantages=(VantageKind.ADMIN, VantageKind.INTERNET),
        settings=tuple(
            KernelSetting(end.region, end.node, name, value, value) for end in nodes for name, value in settings
        ),
        clocks=tuple(ClockOffset(end.region, end.node, 0.001 * index, 0.004) for index, end in enumerate(nodes)),
    )
    networks = CloudNetworks(
        (), instances=tuple(Instance(end.region, end.node, end.address, public[end]) for end in nodes)
    )
    return UnderlayCase(world, underlay, networks)


_BY_ID = by_requirement(
    [check for check in checks_on(*families()) if ".underlay.test_nodes." in check.name],
    lambda case: vars(case.world) | vars(case),
)
JUDGES = {int(name.removeprefix("NET-UNDR-")): judge for name, judge in _BY_ID.items()}


def outcomes(case):
    return {number: judge(case).outcome for number, judge in JUDGES.items()}


def unmet(case):
    """Return the outcomes other than met, by requirement number."""
    return {number: outcome.value for number, outcome in outcomes(case).items() if outcome is not Outcome.MET}


def finding_texts(case, number):
    return [f"{finding.subject}: {finding.observed}" for finding in JUDGES[number](case).findings]


@pytest.mark.parametrize("cni", [Cni.CALICO_BGP, Cni.CILIUM_CLUSTERMESH])
def test_conforming_facts_are_met(cni):
    assert not unmet(healthy_case(cni))


def test_empty_facts_are_inconclusive():
    case = replace(
        healthy_case(), underlay=Underlay(gaps=(Gap(EAST, "the underlay", "no probe pod"),)), networks=CloudNetworks(())
    )
    case = replace(case, world=case.world.edit("reachability", "probes", remove_item))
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
    case = healthy_case()
    pair = ping_between("us-east-1-node-2", "us-east-2-node-3", case)
    case = case.world_edit("reachability", "probes", lambda probe: replace(probe, outcome=DROPPED), pair)
    assert unmet(case) == {6: "violated"}
    assert finding_texts(case, 6) == ["us-east-1-node-2 -> us-east-2-node-3: no answer"]


def test_groups_disconnected_region_into_one_finding():
    case = healthy_case()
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
    assert finding_texts(case, 6) == ["all 4 nodes of us-east-1 -> all 4 nodes of us-east-2: no answer"]


def test_unhealthy_agent_is_inconclusive():
    case = healthy_case()
    pair = ping_between("us-east-1-node-2", "us-east-2-node-3", case)
    case = case.world_edit("reachability", "probes", lambda probe: replace(probe, outcome=DROPPED), pair)
    endpoints = case.world.reachability.endpoints
    case = case.world_edit(
        "reachability",
        "agents",
        lambda agent: replace(agent, loopback_ok=False),
        lambda agent: endpoints[agent.endpoint].on_host and endpoints[agent.endpoint].node == "us-east-1-node-2",
    )
    assert unmet(case) == {6: "inconclusive"}


def test_missing_ping_is_inconclusive():
    case = healthy_case()
    case = case.world_edit(
        "reachability", "probes", remove_item, ping_between("us-east-1-node-2", "us-east-2-node-3", case)
    )
    assert unmet(case) == {6: "inconclusive"}


@pytest.mark.parametrize("hop", ["203.0.113.9", "8.8.8.8"])
def test_public_hop_is_violation(hop):
    case = healthy_case().edit(
        "traces",
        lambda trace: replace(trace, hops=(trace.hops[0], IPv4Address(hop), trace.hops[2])),
        lambda trace: (trace.source.region, trace.target.region) == (EAST, WEST),
    )
    assert unmet(case) == {7: "violated"}
    (finding,) = finding_texts(case, 7)
    assert finding.startswith(f"us-east-1 -> us-west-1: public hop {hop}")


def test_public_hop_in_incomplete_trace_is_violation():
    case = healthy_case().edit(
        "traces", lambda trace: replace(trace, hops=(IPv4Address("203.0.113.9"),), reached=False), lambda trace: True
    )
    assert JUDGES[7](case).outcome is Outcome.VIOLATED


def test_ignores_unresponsive_hops():
    case = healthy_case().edit("traces", lambda trace: replace(trace, hops=(None, None, trace.hops[2])))
    assert not unmet(case)


def test_incomplete_traces_are_inconclusive():
    case = healthy_case().edit(
        "traces",
        lambda trace: replace(trace, hops=trace.hops[:1], reached=False),
        lambda trace: (trace.source.region, trace.target.region) == (EAST, WEST),
    )
    assert unmet(case) == {7: "inconclusive"}
    assert finding_texts(case, 7) == ["us-east-1 -> us-west-1: 10.0.1.1, and no reply from 10.2.1.10"]


# --- ports ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("role", "number", "message"),
    [
        (
            PortRole.MESH_CONTROL_PLANE,
            11,
            "all 4 nodes of us-east-1 -> us-east-2-node-1 (mesh-control-plane, 6443): no answer",
        ),
        (PortRole.KUBELET, 11, None),
        (PortRole.TYPHA, 11, None),
        (PortRole.API_SERVER, 11, None),
    ],
)
def test_filtered_port_violates_its_requirement(role, number, message):
    def selects(probe):
        if probe.role is not role:
            return False
        return message is None or (probe.source.region, probe.target.region) == (EAST, OHIO)

    case = healthy_case().edit("port_probes", lambda probe: replace(probe, outcome=DROPPED), selects)
    assert unmet(case) == {number: "violated"}
    if message:
        assert finding_texts(case, number) == [message]


def with_load_balancers(region, *balancers):
    """Build a Cilium mesh where one region's clustermesh-apiserver has these load balancers and no NodePort."""
    case = healthy_case(Cni.CILIUM_CLUSTERMESH).world_edit(
        "inventory",
        "services",
        lambda service: replace(service, kind="LoadBalancer", node_ports=(), balancers=balancers),
        lambda service: service.region == region,
    )
    port_probes = tuple(
        UnderlayPortProbe(probe.source, probe.target, probe.role, probe.port, OPEN)
        for probe in plan_port_probes(*planned(case)).probe_specs()
    )
    return replace(case, underlay=replace(case.underlay, port_probes=port_probes))


def planned(case):
    return case.world.plan, case.world.inventory


def test_probes_clustermesh_load_balancer():
    balancer = IPv4Address("10.2.1.200")
    case = with_load_balancers(WEST, balancer)
    assert JUDGES[11](case).outcome is Outcome.MET
    filtered = case.edit(
        "port_probes", lambda probe: replace(probe, outcome=DROPPED), lambda probe: probe.target.address == balancer
    )
    assert JUDGES[11](filtered).outcome is Outcome.VIOLATED
    assert f"load balancer {balancer} (mesh-control-plane, 2379)" in finding_texts(filtered, 11)[0]


def test_unexposed_clustermesh_service_is_inconclusive():
    case = with_load_balancers(WEST)
    assert JUDGES[11](case).outcome is Outcome.INCONCLUSIVE
    assert WEST in finding_texts(case, 11)[0]


@pytest.mark.parametrize("role", [PortRole.MESH_CONTROL_PLANE, PortRole.KUBELET, PortRole.BGP])
def test_refused_connection_counts_as_unfiltered(role):
    case = healthy_case().edit("port_probes", lambda probe: replace(probe, outcome=REFUSED), where(role=role))
    assert not unmet(case)
    assert any("no listener" in remark for judge in JUDGES.values() for remark in judge(case).remarks)


def test_probes_cilium_ports():
    case = healthy_case(Cni.CILIUM_CLUSTERMESH)
    ports = {
        (probe.target.region, probe.port)
        for probe in case.underlay.port_probes
        if probe.role is PortRole.MESH_CONTROL_PLANE
    }
    assert ports == {(EAST, 32379), (OHIO, 32380), (WEST, 32381)}
    case = case.edit(
        "port_probes", lambda probe: replace(probe, outcome=DROPPED), where(role=PortRole.HEALTH, port=4240)
    )
    assert JUDGES[11](case).outcome is Outcome.VIOLATED


def test_missing_port_probe_is_inconclusive():
    case = healthy_case().edit(
        "port_probes",
        remove_item,
        lambda probe: probe.role is PortRole.KUBELET and probe.source.node == "us-east-1-node-2",
    )
    assert unmet(case) == {11: "inconclusive"}


def drop_bgp_probes(case, selects=lambda probe: True):
    return case.edit(
        "port_probes",
        lambda probe: replace(probe, outcome=DROPPED),
        lambda probe: probe.role is PortRole.BGP and selects(probe),
    )


def with_tcp_md5(case):
    return case.world_edit("configuration", "peerings", lambda peering: replace(peering, authenticated=True))


def from_reflectors(probe):
    return probe.source.node.endswith("-1")


def test_bgp_timeout_without_md5_is_violation():
    case = drop_bgp_probes(healthy_case(), from_reflectors)
    assert unmet(case) == {11: "violated"}


def test_no_probe_may_reset_a_session_without_a_password():
    case = healthy_case()

    def is_harmful(probe):
        return may_reset_session(probe, case.world.inventory, case.world.configuration)

    def withhold(case):
        return case.edit("port_probes", lambda probe: replace(probe, outcome=INCONCLUSIVE, withheld=True), is_harmful)

    for probe in case.underlay.port_probes:
        assert is_harmful(probe) == (probe.role is PortRole.BGP and from_reflectors(probe))
    assert not unmet(withhold(case))
    assert unmet(withhold(drop_bgp_probes(case, lambda probe: probe.target.region == WEST))) == {11: "violated"}


def test_md5_uses_probes_from_non_peers():
    assert not unmet(drop_bgp_probes(with_tcp_md5(healthy_case()), from_reflectors))


def test_a_firewall_may_admit_only_bgp_peers():
    assert not unmet(drop_bgp_probes(with_tcp_md5(healthy_case()), lambda probe: True))


def test_md5_timeout_from_all_nodes_is_violation():
    case = drop_bgp_probes(with_tcp_md5(healthy_case()), lambda probe: probe.target.region == WEST)
    assert unmet(case) == {11: "violated"}


def test_an_established_session_does_not_excuse_an_undelivered_syn():
    case = drop_bgp_probes(with_tcp_md5(healthy_case()), lambda probe: True)
    case = case.edit("port_probes", lambda probe: replace(probe, undelivered=True), where(role=PortRole.BGP))
    assert unmet(case) == {11: "violated"}


def test_md5_falls_back_to_session_state():
    case = with_tcp_md5(healthy_case())
    case = case.world_edit("inventory", "nodes", remove_item, lambda node: not node.name.endswith("-1"))
    case = case.edit("port_probes", remove_item, lambda probe: not from_reflectors(probe))
    case = drop_bgp_probes(case)
    assert JUDGES[11](case).outcome is Outcome.MET
    case = case.world_edit("routing", "sessions", lambda session: replace(session, state="Active"))
    assert JUDGES[11](case).outcome is Outcome.INCONCLUSIVE


# --- from outside ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("outcome", "verdict"), [(DROPPED, "violated"), (REFUSED, "violated"), (INCONCLUSIVE, None)])
def test_administrator_must_connect(outcome, verdict):
    case = healthy_case().edit(
        "outside",
        lambda probe: replace(probe, outcome=outcome),
        where(vantage=VantageKind.ADMIN, node="us-west-1-node-3", role=PortRole.SSH),
    )
    assert unmet(case).get(12) == verdict


def test_missing_admin_probe_is_inconclusive():
    case = healthy_case().edit(
        "outside", remove_item, where(vantage=VantageKind.ADMIN, region=WEST, role=PortRole.API_SERVER)
    )
    assert unmet(case) == {12: "inconclusive"}
    assert finding_texts(case, 12) == ["us-west-1: the Kubernetes API: not probed"]


@pytest.mark.parametrize("outcome", [OPEN, REFUSED])
def test_response_to_internet_is_violation(outcome):
    case = healthy_case().edit(
        "outside",
        lambda probe: replace(probe, outcome=outcome),
        where(vantage=VantageKind.INTERNET, node="us-east-2-node-1", port=2379),
    )
    assert unmet(case) == {14: "violated"}
    assert finding_texts(case, 14)[0].startswith("us-east-2-node-1: etcd, 2379")


def test_internet_timeout_needs_admin_control():
    case = healthy_case().edit(
        "outside", lambda probe: replace(probe, outcome=DROPPED), where(vantage=VantageKind.ADMIN, region=EAST)
    )
    assert unmet(case) == {12: "violated", 14: "inconclusive"}


def test_exposure_of_unlisted_nodes_is_inconclusive():
    case = healthy_case().edit("outside", remove_item, where(region=EAST))
    case = replace(case, underlay=replace(case.underlay, gaps=(Gap(EAST, "nodes", "API timeout"),)))
    assert JUDGES[14](case).outcome is Outcome.INCONCLUSIVE


def test_private_nodes_need_no_internet_probe():
    case = healthy_case()
    case = replace(
        case,
        underlay=replace(
            case.underlay, outside=tuple(probe for probe in case.underlay.outside if probe.vantage is VantageKind.ADMIN)
        ),
        networks=replace(
            case.networks, instances=tuple(replace(i, public_address=None) for i in case.networks.instances)
        ),
    )
    assert JUDGES[14](case).outcome is Outcome.MET


def test_reports_missing_internet_vantage_point():
    case = healthy_case().edit("outside", remove_item, where(vantage=VantageKind.INTERNET))
    case = replace(case, underlay=replace(case.underlay, vantages=(VantageKind.ADMIN,)))
    assert finding_texts(case, 14) == ["the internet: no vantage point"]


# --- settings, sizes, clocks ----------------------------------------------------------------------------------------

FORWARD = {"name": "net.ipv4.ip_forward", "node": "us-east-2-node-3"}
BRIDGE = {"name": "net.bridge.bridge-nf-call-iptables", "node": "us-east-2-node-3"}


@pytest.mark.parametrize(
    ("selector", "change", "message"),
    [
        (FORWARD, {"value": "0"}, "us-east-2-node-3: net.ipv4.ip_forward: 0"),
        (FORWARD, {"persistent": "0"}, "us-east-2-node-3: net.ipv4.ip_forward: set to 0 at boot"),
        (BRIDGE, {"value": "0"}, "us-east-2-node-3: net.bridge.bridge-nf-call-iptables: 0"),
        (BRIDGE, {"persistent": "0"}, "us-east-2-node-3: net.bridge.bridge-nf-call-iptables: set to 0 at boot"),
    ],
)
def test_detects_disabled_or_volatile_sysctl(selector, change, message):
    case = healthy_case().edit("settings", lambda setting: replace(setting, **change), where(**selector))
    assert unmet(case) == {17: "violated"}
    assert finding_texts(case, 17) == [message]


def test_forwarding_needs_no_file_if_the_cni_enables_it():
    case = healthy_case().edit("settings", lambda setting: replace(setting, persistent=None), where(**FORWARD))
    assert unmet(case) == {}
    assert JUDGES[17](case).remarks == ("us-east-2-node-3: only the CNI enables net.ipv4.ip_forward",)
    native = replace(case, world=replace(case.world, plan=vary(case.world.plan, cni=Cni.NATIVE)))
    assert finding_texts(native, 17) == ["us-east-2-node-3: net.ipv4.ip_forward: not set at boot"]


def test_br_netfilter_may_be_absent():
    case = healthy_case().edit("settings", lambda setting: replace(setting, value="", persistent=None), where(**BRIDGE))
    assert not unmet(case)


def test_unread_sysctl_files_are_inconclusive():
    case = healthy_case().edit("settings", lambda setting: replace(setting, persistent=None, persistence_known=False))
    assert unmet(case) == {17: "inconclusive"}


@pytest.mark.parametrize(("offset", "message"), [(1.5, "1.49 s ahead of"), (-0.3, "304 ms behind")])
def test_reports_clock_offset_and_uncertainty(offset, message):
    case = healthy_case().edit("clocks", lambda clock: replace(clock, offset=offset), where(node="us-east-2-node-3"))
    assert unmet(case) == {20: "violated"}
    (finding,) = finding_texts(case, 20)
    assert finding == f"us-east-2-node-3: {message} the median (uncertainty 4 ms)"


def test_uncertain_offset_is_inconclusive():
    case = healthy_case().edit("clocks", lambda clock: replace(clock, uncertainty=0.4), where(node="us-east-2-node-3"))
    assert unmet(case) == {20: "inconclusive"}


def test_offset_beyond_uncertainty_is_violation():
    case = healthy_case().edit(
        "clocks", lambda clock: replace(clock, offset=9.0, uncertainty=0.4), where(node="us-east-2-node-3")
    )
    assert unmet(case) == {20: "violated"}


# --- a lost peering -------------------------------------------------------------------------------------------------


def loss(**changes):
    """Judge a conforming experiment, with outcomes overridden by "PHASE SOURCE TARGET"."""
    plan = healthy_case().world.plan
    pings = []
    for phase in PeeringPhase:
        for a, b in plan.ordered_pairs():
            cut = phase is PeeringPhase.WITHOUT and {a.name, b.name} == {EAST, OHIO}
            pings.append(
                RegionPing(
                    phase, a.name, b.name, changes.get(f"{phase.name} {a.name} {b.name}", DROPPED if cut else OPEN)
                )
            )
    return check_peering_lost(plan, PeeringLoss(EAST, OHIO, tuple(pings)))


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
    case = healthy_case()
    for attempt in (probe for probe in case.underlay.port_probes if probe.role is PortRole.KUBELET):
        assert JUDGES[11](case.edit("port_probes", remove_item, attempt.__eq__)).outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize(("phase", "cause"), [("WITHOUT", "transits"), ("AFTER", "recover")])
def test_the_cause_of_a_lost_ping_depends_on_its_phase(phase, cause):
    assert cause in loss(**{f"{phase} {EAST} {WEST}": DROPPED}).cause


@pytest.mark.parametrize(
    ("cni", "most_nodes", "applies"),
    [(Cni.NATIVE, 1, False), (Cni.NATIVE, 2, True), (Cni.CALICO_BGP, 1, True), (Cni.CILIUM_CLUSTERMESH, 1, True)],
)
def test_ports_of_clusters_with_one_node(cni, most_nodes, applies):
    plan = healthy_world().plan
    regions = tuple(replace(region, node_count=1, max_node_count=most_nodes) for region in plan.regions)
    assert (skip_port_checks(vary(plan, cni=cni, regions=regions)) is None) is applies
