"""Calico and Cilium variants: a recording is edited to each healthy design, then broken."""

from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network
from itertools import permutations
from types import SimpleNamespace

import pytest

from meshproof.analysis.parsers.cilium import parse_ipcache, parse_tunnels
from meshproof.model.catalogue import load_catalogue
from meshproof.model.cni import Encapsulation, Encryption
from meshproof.model.facts import BgpPeering, BgpSession, FibRoute, FilterSet, Gap, Routing, SecurityRule
from meshproof.model.facts.encapsulation import EncapsulationFacts, EncryptionCapture
from meshproof.model.facts.findings import node_gap
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.plan import BgpTopology
from meshproof.probes.observers.calico.configuration import read_identity, read_node_tunnel_sources
from meshproof.probes.observers.calico.forwarding import read_sets
from meshproof.probes.observers.cilium.addressing import read_addressing
from meshproof.probes.observers.cilium.api import config_map, list_agents
from meshproof.probes.observers.observer import merge_facts
from meshproof.probes.preflight import roles
from meshproof.provision.environment.errors import EnvironmentFileError
from tests.cases.harness import judge, plan_of
from tests.cases.tool_output.test_tool_output import Recording, recorded
from tests.kernel_routes import read_routes
from tests.topologies import vary
from tests.unit.analysis.large_world import LargeMesh

AREAS = ("NET-ADDR", "NET-ROUTE", "NET-MTU", "MESH-CP")
SINGLE_REPLICA = "NET-ROUTE-004"
"""Waived in the recordings."""


class Setup(Recording):
    def __init__(self, profile, **plan):
        super().__init__(profile)
        self.plan = vary(self.plan, **plan)

    @property
    def fleet(self):
        return replace(recorded(Fleet, self.folder / "fleet.json"), plan=self.plan)

    def set(self, family, **collections):
        setattr(self, family, replace(getattr(self, family), **{key: tuple(new) for key, new in collections.items()}))

    def update(self, family, collection, where=lambda item: True, **values):
        items = getattr(getattr(self, family), collection)
        self.set(family, **{collection: (replace(item, **values) if where(item) else item for item in items)})

    def update_regions(self, **values):
        self.plan = replace(self.plan, regions=tuple(replace(region, **values) for region in self.plan.regions))

    def outcome(self, requirement):
        missing = {capability.value for capability in set(Capability) - self.fleet.effective_capabilities}
        if load_catalogue().get(requirement).skip_verdict(self.fleet):
            return "not-applicable"
        try:
            return judge(requirement, self.plan, self, without=missing)[0]
        except FileNotFoundError:
            return "not-recorded"

    def failures(self, *selectors):
        outcomes = {
            requirement.id: self.outcome(requirement.id) for requirement in load_catalogue().select(selectors or AREAS)
        }
        outcomes.pop(SINGLE_REPLICA, None)
        return {name: outcome for name, outcome in outcomes.items() if outcome in ("violated", "inconclusive")}

    def blackhole(self, prefix):
        node = self.inventory.nodes[0]
        self.set(
            "forwarding", routes=(*self.forwarding.routes, FibRoute(node.region, node.name, prefix, "blackhole", ""))
        )


def plan_with(cni, region=""):
    cidrs = "node_cidr: 10.{0}.0.0/24, pod_cidr: 10.1{0}.0.0/16, service_cidr: 10.2{0}.0.0/16"
    regions = "".join(f"- {{name: r{n}, node_count: 2, {cidrs.format(n)}, {region.format(n)}}}\n" for n in (1, 2))
    return plan_of(f"name: trial\ncni: {{{cni}}}\nregions:\n{regions}")


@pytest.mark.parametrize(
    ("cni", "region", "expected"),
    [
        ("calico-bgp, bgp: full-mesh", "as_number: 64512", {"bgp": "full-mesh"}),
        ("calico-bgp, encapsulation: vxlan", "", {"bgp": "none", "services_routed": False}),
        ("calico-bgp, encryption: wireguard", "as_number: 6451{}", {"overhead": 60, "wireguard_port": 51820}),
        ("cilium-clustermesh, encryption: wireguard", "cluster_id: {}", {"overhead": 110, "wireguard_port": 51871}),
        ("cilium-clustermesh, encryption: wireguard, overhead: 60", "cluster_id: {}", {"overhead": 60}),
        ("cilium-clustermesh, encryption: ipsec, encapsulation: none", "cluster_id: {}", {"overhead": 54}),
    ],
)
def test_accepted_files(cni, region, expected):
    plan = plan_with(f"kind: {cni}", region)
    assert {key: getattr(plan, key) for key in expected} == expected


@pytest.mark.parametrize(
    ("cni", "region", "message"),
    [
        ("calico-bgp, bgp: none", "", "needs BGP"),
        ("calico-bgp, bgp: full-mesh", "as_number: 64512, route_reflectors: {{label: a=b}}", "has no effect"),
        ("calico-bgp, encryption: ipsec", "as_number: 64512", "not supported by calico-bgp"),
        ("native, bgp: none", "", "applies to calico-bgp only"),
    ],
)
def test_refused_files(cni, region, message):
    with pytest.raises(EnvironmentFileError, match=message):
        plan_with(f"kind: {cni}", region)


def test_calico_full_mesh():
    mesh = Setup("aws-calico", bgp=BgpTopology.FULL_MESH)
    mesh.update_regions(route_reflectors=None, cluster_id=None)
    mesh.update("configuration", "identities", full_node_mesh=True)
    external = [
        session for session in mesh.routing.sessions if session.peer_as != mesh.plan.region(session.region).as_number
    ]
    internal = [
        BgpSession(a.region, a.name, "Mesh_", b.internal_ip, mesh.plan.region(a.region).as_number, "Established")
        for a, b in permutations(mesh.inventory.nodes, 2)
        if a.region == b.region
    ]
    mesh.set("routing", sessions=external + internal)
    assert not mesh.failures()
    assert mesh.outcome(SINGLE_REPLICA) == "not-applicable"
    mesh.set("routing", sessions=external[1:] + internal[:-1])
    assert mesh.failures("NET-ROUTE") == {"NET-ROUTE-005": "violated", "NET-ROUTE-006": "violated"}


def test_calico_shared_asn():
    mesh = Setup("aws-calico")
    mesh.update("configuration", "identities", as_number=64512)
    assert mesh.outcome("NET-ROUTE-001") == "violated"
    mesh.update_regions(as_number=64512)
    mesh.update("configuration", "peerings", lambda peering: peering.peer_ip, as_number=64512)
    mesh.update("routing", "sessions", peer_as=64512)
    mesh.update("routing", "routes", as_path=())
    assert not mesh.failures()
    stale = mesh.plan.regions[1].node_cidr[99]
    mesh.set("configuration", peerings=(*mesh.configuration.peerings, BgpPeering("us-east-1", "old", peer_ip=stale)))
    assert mesh.failures() == {"NET-ROUTE-007": "violated"}


def test_calico_vxlan_without_bgp():
    """No recording of Calico has VXLAN, so the network's facts are synthetic."""
    mesh, vxlan = Setup("aws-calico"), LargeMesh("aws-calico", count=3, limit=9)
    assert vxlan.plan.encapsulation is Encapsulation.VXLAN
    vars(mesh).update(vxlan.families(), plan=vary(vxlan.plan, bgp=BgpTopology.NONE, services_routed=False))
    mesh.update_regions(as_number=None, route_reflectors=None, cluster_id=None)
    mesh.routing = Routing((), ())
    mesh.update("configuration", "identities", as_number=64512, advertised_service_cidrs=())
    mesh.set("configuration", peerings=(), node_overrides=())
    mesh.set("addressing", pools=(pool for pool in mesh.addressing.pools if not pool.disabled))
    services = {region.service_cidr for region in mesh.plan.regions}
    mesh.set("forwarding", routes=(route for route in mesh.forwarding.routes if route.prefix not in services))
    assert not mesh.failures(*AREAS, "NET-UNDR")
    lost = mesh.addressing.blocks[-1].cidr
    mesh.set("forwarding", routes=(route for route in mesh.forwarding.routes if route.prefix != lost))
    assert mesh.failures() == {"NET-ROUTE-008": "violated"}


@pytest.mark.parametrize(("subnets", "outcome"), [(3, "met"), (2, "violated")])
def test_calico_ebpf(subnets, outcome):
    mesh = Setup("aws-calico")
    mesh.update("inventory", "nodes", external_ip=IPv4Address("203.0.113.9"))
    dump = "192.168.0.1/32: remote host in-pool nat-out tunneled\n203.0.113.9/32: remote host\n"
    dump += "".join(
        f"  {half}: remote host\n" for region in mesh.plan.regions[:subnets] for half in region.node_cidr.subnets()
    )
    (hosts,) = read_sets(dump)
    mesh.set("forwarding", filter_sets=(FilterSet(node.region, node.name, *hosts) for node in mesh.inventory.nodes))
    assert mesh.outcome("NET-ROUTE-015") == outcome


def test_calico_ignores_tor_peers_and_finds_partial_service_blackholes():
    mesh = Setup("aws-calico")
    router = BgpPeering("us-east-1", "tor", peer_ip=mesh.plan.regions[0].node_cidr[1], as_number=65100)
    mesh.set("configuration", peerings=(*mesh.configuration.peerings, router))
    mesh.blackhole(IPv4Network(mesh.plan.regions[1].dns_address))
    assert mesh.failures("NET-ROUTE") == {"NET-ROUTE-011": "violated"}


def test_cilium_native_routing():
    mesh = Setup("azure-cilium", encapsulation=Encapsulation.NONE)
    mesh.set("forwarding", routes=(route for route in mesh.forwarding.routes if route.protocol != "cilium"))
    mesh.update("addressing", "pools", encapsulation="none", encapsulation_mode="never")
    mesh.update("components", "datapaths", routing="native", encapsulation="none", not_masqueraded=mesh.plan.pod_cidrs)
    assert mesh.failures() == {"NET-ROUTE-008": "violated"}, "the recorded VNets have no routes for pod CIDRs"
    mesh.blackhole(mesh.addressing.blocks[-1].cidr)
    assert mesh.outcome("NET-ROUTE-008") == "violated"


IPAM_SPECS = {
    "kubernetes": lambda cidr: {"podCIDRs": [str(cidr)]},
    "multi-pool": lambda cidr: {"pools": {"allocated": [{"pool": "default", "cidrs": [str(cidr), "fd00::/120"]}]}},
    "eni": lambda cidr: {"pool": {str(cidr[9]): {"resource": "eni-1"}}, "podCIDRs": ["10.200.0.0/16"]},
    "azure": lambda cidr: {"pool": {str(cidr[9]): {}}},
}


@pytest.mark.parametrize("mode", IPAM_SPECS)
def test_cilium_ipam(mode):
    mesh = Setup("azure-cilium")
    blocks = mesh.addressing.blocks
    if mode in ("eni", "azure"):
        mesh.update_regions(block_size=32)

    def observe(region, blocks):
        nodes = [
            {"metadata": {"name": block.node}, "spec": {"ipam": IPAM_SPECS[mode](block.cidr)}}
            for block in blocks
            if block.region == region.name
        ]
        config = {"data": {"ipam": mode, "cluster-pool-ipv4-cidr": "10.0.0.0/8"}}
        api = {"get": lambda path: config, "items": lambda path, **_: nodes if path.endswith("ciliumnodes") else []}
        return read_addressing(SimpleNamespace(region=region.name, **api))

    for extra, expected in (((), {}), ((replace(blocks[0], node="other"),), {"NET-ADDR-010": "violated"})):
        mesh.addressing = merge_facts(
            type(mesh.addressing), (observe(region, blocks + extra) for region in mesh.plan.regions)
        )
        assert mesh.failures("NET-ADDR", "NET-ROUTE-008", "NET-ROUTE-019") == expected


def test_cilium_in_another_namespace():
    pods = [
        {
            "metadata": {"namespace": name},
            "spec": {"nodeName": name, "hostNetwork": host},
            "status": {"phase": "Running"},
        }
        for name, host in (("a-tenant", False), ("cilium", True))
    ]
    cluster = SimpleNamespace(region="east", items=lambda path, **_: pods, get=lambda path: {"data": path})
    assert [agent.node for agent in list_agents(cluster)] == ["cilium"]
    assert config_map(cluster, "x") == "/api/v1/namespaces/cilium/configmaps/x"
    mesh = Setup("azure-cilium", namespace="cilium")
    (role,) = (role for role in roles(mesh.fleet, "eastus") if role.name == "observe-components")
    assert {rule.namespace for rule in role.rules} == {"cilium"}
    mesh.update("inventory", "services", lambda service: service.name == "clustermesh-apiserver", namespace="cilium")
    assert not mesh.failures("NET-UNDR-011", "NET-ROUTE-007")


def test_maps_of_early_cilium_versions():
    node = IPv4Address("10.2.1.4")
    tunnels = parse_tunnels('{"10.11.0.0:0": ["10.2.1.4:0"], "[fd00::]:0": ["10.2.1.4:0"]}')
    assert tunnels == {IPv4Address("10.11.0.0"): node}
    assert parse_ipcache("IP PREFIX/ADDRESS IDENTITY\n10.11.0.6/32  140001 0 10.2.1.4\n")[0].tunnel == node


@pytest.mark.parametrize(("encryption", "limit"), [(Encryption.WIREGUARD, 1390), (Encryption.IPSEC, 1396)])
def test_encryption_overhead(encryption, limit):
    mesh = Setup("azure-cilium", encryption=encryption)
    for size, outcome in ((limit, "met"), (limit + 1, "violated")):
        mesh.update("mtu", "paths", lambda path: not path.source.on_host, route_mtu=size)
        assert mesh.outcome("NET-MTU-001") == outcome


@pytest.mark.parametrize(
    ("encryption", "protocol", "ports"), [(Encryption.WIREGUARD, 17, (51871, 51871)), (Encryption.IPSEC, 50, None)]
)
def test_encryption_in_security_groups(encryption, protocol, ports):
    mesh = Setup("azure-cilium", encryption=encryption)
    assert mesh.outcome("NET-UNDR-010") == "met"
    deny = SecurityRule("deny", False, protocol, mesh.plan.node_cidrs, ports=ports, priority=101)
    mesh.set("networks", security_groups=(replace(g, rules=(*g.rules, deny)) for g in mesh.networks.security_groups))
    assert mesh.outcome("NET-UNDR-010") == "violated"


@pytest.mark.parametrize(
    ("change", "outcome"),
    [
        ({}, "met"),
        ({"cleartext": True}, "violated"),
        ({"ciphertext": False}, "inconclusive"),
        ({"answered": False}, "inconclusive"),
    ],
)
def test_absence_of_cleartext_needs_both_controls(change, outcome):
    mesh = Setup("azure-cilium", encryption=Encryption.WIREGUARD)
    first, *rest = (EncryptionCapture(path.source, path.target, True, False, True) for path in mesh.mtu.paths)
    mesh.encapsulation = EncapsulationFacts(encryption=(replace(first, **change), *rest))
    assert mesh.outcome("NET-MTU-012") == outcome
    assert not mesh.failures("NET-MTU-004")


def test_only_routes_that_a_rule_selects_are_read():
    routes = [
        {"table": table, "kind": kind, "prefix": f"10.{n}.0.0/16", "hops": [], "protocol": 3, "metric": 0}
        for n, (table, kind) in enumerate(
            [(254, "unicast"), (1, "unicast"), (1, "throw"), (2, "unicast"), (1, "unicast")]
        )
    ]
    tables = {"links": [], "neighbours": [], "forwarding": [], "rules": [{"table": 1, "prefix": "10.0.0.0/14"}]}
    read = read_routes("east", "node", tables | {"routes": routes})
    assert [str(route.prefix) for route in read] == ["10.0.0.0/16", "10.1.0.0/16"]


def test_gaps_match_whole_node_names():
    gaps = [Gap.of_node("east", name, "routes", f"timeout of {name}") for name in ("node-10", "node-1")]
    assert node_gap(SimpleNamespace(region="east", name="node-1"), "routes", gaps).observed == "timeout of node-1"
    assert node_gap(SimpleNamespace(region="west", name="node-1"), "routes", gaps).observed == "nothing was observed"


def test_felix_variable_none_clears_the_list():
    identity = read_identity("east", {}, {"externalNodesList": ["10.0.0.0/8"]}, {"FELIX_EXTERNALNODESCIDRLIST": "none"})
    assert identity.accepted_tunnel_sources == ()


def test_only_the_felix_configuration_of_a_node_overrides_its_tunnel_sources():
    sources = {"externalNodesList": ["10.0.0.0/8"]}
    specs = {"default": sources, "node.a.internal": sources, "node.b": {"logSeverityScreen": "Debug"}}
    found = read_node_tunnel_sources({"metadata": {"name": name}, "spec": spec} for name, spec in specs.items())
    assert [(node, str(*cidrs)) for node, cidrs in found] == [("a.internal", "10.0.0.0/8")]
