"""Write a recording of a healthy mesh of any size, with the probes that the observers would plan for it.

python -m tests.unit.analysis.large_world PROFILE NODES_PER_REGION FOLDER
"""

import shutil
import sys
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Any

from meshproof.analysis.reachability.performance import plan_pairs
from meshproof.analysis.underlay.nodes import plan_port_probes
from meshproof.lab.topology import LabNode, LabRegion, LabTopology
from meshproof.model import facts
from meshproof.model.cni import Cni
from meshproof.model.facts import PacketOrigin, Probe, ProbeOutcome, ProbeProtocol
from meshproof.model.facts.shared_rows import RowCollector, Rows
from meshproof.model.fleet import Capability, ClusterHandle, Fleet, VantageKind
from meshproof.model.plan import Budgets
from meshproof.model.sampling import NodeSample, choose_sample, remote_targets, select_pairs
from meshproof.probes.observers.control_plane.tcp_connect import DatastoreEndpoint, select_endpoints
from meshproof.probes.observers.mtu.encapsulation import choose_pairs
from meshproof.probes.observers.mtu.path_mtu import MAX_TARGETS
from meshproof.probes.observers.reachability.matrix import choose_targets, protocols_of
from meshproof.probes.observers.underlay.nodes import MAX_TRACE_TARGETS
from meshproof.probes.runtime.probe_pods import ProbePod
from meshproof.storage.facts import facts_file, read_facts, write_facts
from meshproof.storage.serialization import from_json, to_json
from tests.topologies import SAMPLES
from tests.unit.analysis import cilium_world, world
from tests.unit.analysis.dns.dns_world import perfect_dns
from tests.unit.analysis.underlay.cloud_world import world_of

RECORDINGS = Path(__file__).parents[2] / "recordings"
POLICY_FAMILIES = ("policies", "enforcement")
"""Their probes do not depend on the number of nodes. They are copied from a recording that has the same regions."""

OPEN, SEED = ProbeOutcome.OPEN, "run"


class LargeNode(LabNode):
    @property
    def is_control_plane(self) -> bool:
        """Unlike a lab, a large cluster has three."""
        return self.number <= 3


def widen(region: LabRegion, count: int) -> LabRegion:
    """Return the region with up to 511 nodes, in a larger subnet and with smaller blocks than a lab's."""
    plan = replace(
        region.plan,
        node_count=count,
        max_node_count=count,
        node_cidrs=(region.plan.node_cidr.supernet(new_prefix=22),),
        block_size=region.plan.block_size + 1,
    )
    first, blocks = region.nodes[0], list(plan.pod_cidr.subnets(new_prefix=plan.block_size))
    nodes = (
        replace(
            LargeNode(**vars(first)),
            number=number,
            name=f"{first.name[:-1]}{number}",
            alias=f"node-{number}",
            address=first.address + number - 1,
            public_address=IPv4Address(f"198.18.{4 * region.index}.0") + number,
            block=blocks[number],
            tunnel_address=blocks[number][0],
            is_reflector=first.is_reflector and number == 1,
        )
        for number in range(1, count + 1)
    )
    return LabRegion(region.index, plan, tuple(nodes))


class LargeMesh:
    """Builds the families of facts. Tables are built in shared form, as the observers store them."""

    def __init__(self, profile: str, count: int, limit: int, regions: int = 3) -> None:
        small = SAMPLES[profile]("recorded", regions=regions)
        self.lab: LabTopology = replace(small, regions=tuple(widen(region, count) for region in small.regions))
        self.plan, self.limit, self.calico = (
            replace(self.lab.plan, budgets=Budgets()),
            limit,
            small.cni is Cni.CALICO_BGP,
        )
        self.nodes = {(node.region, node.name): node for node in self.lab.nodes}
        self.sample = choose_sample(self.nodes, limit, SEED)
        self.pods = [ProbePod(*key, "meshproof", f"probe-{key[1]}", False, n.block[2]) for key, n in self.nodes.items()]
        self.hosts = [ProbePod(*key, "meshproof", f"host-{key[1]}", True, n.address) for key, n in self.nodes.items()]
        self.tunnel = (world.TUNNEL, 4789, 4096) if self.calico else (cilium_world.TUNNEL, 8472, None)

    def families(self) -> dict[str, Any]:
        """Return the facts by family."""
        matrix, cloud = self.reachability(), world_of(self.lab)
        families = self.calico_families(matrix) if self.calico else self.cilium_families(matrix)
        nodes = (cloud.inventory if self.calico else families["inventory"]).nodes
        inventory = replace(families["inventory"], nodes=nodes)
        return families | {
            "inventory": inventory,
            "networks": cloud.networks,
            "reachability": matrix,
            "forwarding": self.forwarding(),
            "underlay": self.underlay(inventory),
            "mtu": self.mtu(),
            "encapsulation": self.encapsulation(),
            "dns": self.dns(),
            **self.quality(),
        }

    def quality(self) -> dict[str, Any]:
        """Return the families of the gray failure checks, for a `traffic_limit` that omits no pair."""
        pairs, port = plan_pairs(self.nodes), 26257
        idle = [*pairs, *(replace(pair, on_host=True) for pair in pairs)]
        members = [region.nodes[index] for region in self.lab.regions for index in range(3)]
        to_database = [(facts.NodePair(key, (m.region, m.name)), m) for key in self.nodes for m in members]
        attempts = (facts.PayloadAttempt("open", 8, 0, 8192, 8192, mss=1398),)
        return {
            "performance": facts.PathPerformance(
                tuple(
                    facts.RegionPairPerformance(a.name, b.name, 50, 0.0006, 0.0004, 9e8, 1e9)
                    for a, b in self.plan.ordered_pairs()
                ),
                rtts=tuple(facts.RttSample(pair, tuple(range(400, 416))) for pair in pairs),
                transfers=tuple(facts.ThroughputSample(pair, 9e8, 9e8, 9e8) for pair in pairs),
            ),
            "loss": facts.PacketLoss(tuple(facts.LossSample(pair, 36, 36, 0, (), 108, 0, 36, 0) for pair in pairs)),
            "idle": facts.IdleConnections(tuple(facts.IdleSample(pair, 60, True, False, True) for pair in idle)),
            "conntrack": facts.Conntrack(tuple(facts.ConntrackTable(*k, 9, 1 << 17, 86400, True) for k in self.nodes)),
            "database_ports": facts.DatabasePorts(
                tuple(facts.PayloadExchange(pair, member.name, port, attempts) for pair, member in to_database)
            ),
            "database_routes": facts.DatabaseRoutes(
                tuple(
                    facts.RouteLookup(pair, member.name, member.block[7], None, (port,), "dev eth0", "dev eth0")
                    for pair, member in to_database
                )
            ),
        }

    def dns(self) -> facts.Dns:
        """Forward to the first nodes only, because CoreDNS accepts at most 15 upstreams."""
        first = tuple(replace(region, nodes=region.nodes[:15]) for region in self.lab.regions)
        whole = perfect_dns(self.lab)
        return replace(perfect_dns(replace(self.lab, regions=first)), frontends=whole.frontends, outside=whole.outside)

    def tables(self, rows: Callable[[LabNode, LabNode], Iterable[Any]], key: str, *, own: bool = False) -> Rows[Any]:
        """Collect `rows(node, owner)` for all nodes. Only the first node of a region may differ from the others."""
        collector: RowCollector[Any] = RowCollector(lambda row: getattr(row, key))
        for region in self.lab.regions:
            for group in (region.nodes[:1], region.nodes[1:]):
                keys = [(node.region, node.name) for node in group]
                for owner in self.nodes.values():
                    holders = keys if own or owner.region != region.name else [k for k in keys if k[1] != owner.name]
                    if holders:
                        collector.add(rows(group[0], owner), holders)
        return collector.rows()

    def reachability(self) -> facts.ReachabilityMatrix:
        pods = [*self.pods, *self.hosts]
        targets, sampling = choose_targets(pods, self.limit, SEED, self.sample)
        probes = (
            Probe(a, b, protocol, 0, OPEN, 0.0004, ttl=62)
            if protocol is ProbeProtocol.ICMP
            else Probe(a, b, protocol, world.TCP_PORT, OPEN, 0.0005, seen_source=pods[a].address)
            for a, chosen in targets.items()
            for protocol in protocols_of(pods[a])
            for b in chosen
        )
        agents = tuple(facts.AgentHealth(index, True) for index in range(len(pods)))
        endpoints = tuple(pod.endpoint for pod in pods)
        return facts.ReachabilityMatrix(endpoints, tuple(probes), agents, sampling=sampling, node_sample=self.sample)

    def forwarding(self) -> facts.Forwarding:
        device = self.tunnel[0]

        def routes(node: LabNode, owner: LabNode) -> Iterator[facts.FibRoute]:
            route = world.tunnel_route(node, owner.block, owner)
            if not self.calico:
                yield replace(route, protocol=cilium_world.FROM_CILIUM_MAPS, gateways=((owner.address, device),))
                if owner.region == node.region and owner.number == 1 + node.number % 2:
                    gateways = ((self.lab.region(node.region).gateway, "eth0"),)
                    yield facts.FibRoute(node.region, node.name, IPv4Network("0.0.0.0/0"), "unicast", "dhcp", gateways)
                return
            yield route
            host = IPv4Network(owner.tunnel_address)
            yield facts.FibRoute(node.region, node.name, host, "unicast", "boot", ((None, device),), (None,))
            if owner.is_reflector and owner.region != node.region:
                yield world.tunnel_route(node, self.plan.region(owner.region).service_cidr, owner)

        def tunnel_sources(node: LabNode, owner: LabNode) -> Iterator[facts.FilterSet]:
            if self.calico and (owner.region == node.region or owner.is_reflector):
                member = owner.address if owner.region == node.region else self.plan.region(owner.region).node_cidr
                yield facts.FilterSet(node.region, node.name, "cali40all-vxlan-net", (IPv4Network(member),))

        links = (
            facts.NetworkDevice(*key, name, kind, 1500, True)
            for key in self.nodes
            for name, kind in (("eth0", ""), (device, "vxlan"))
        )
        return facts.Forwarding(self.tables(routes, "prefix"), tuple(links), self.tables(tunnel_sources, "members"))

    def calico_families(self, matrix: facts.ReachabilityMatrix) -> dict[str, Any]:
        def rib(node: LabNode, owner: LabNode) -> Iterator[facts.RibRoute]:
            origin, remote = self.lab.region(owner.region), owner.region != node.region
            peer = (origin if node.is_reflector else self.lab.region(node.region)).nodes[0].address
            path = (origin.plan.as_number,) if remote else ()
            for prefix in (owner.block, *([origin.plan.service_cidr] if remote and owner.is_reflector else [])):
                yield facts.RibRoute(
                    node.region, node.name, prefix, "Node", "unicast", True, True, owner.address, path, peer
                )

        recorded = read_facts(RECORDINGS / self.lab.profile / "facts/federation.json.gz", facts.Federation)
        return {
            "inventory": world._inventory(self.lab, matrix),
            "addressing": self.with_block_size(world._addressing(self.lab)),
            "configuration": world._configuration(self.lab),
            "routing": facts.Routing(world._sessions(self.lab), self.tables(rib, "prefix")),
            "paths": world._paths(self.lab, matrix),
            "components": world._components(self.lab),
            **({"federation": self.with_connects(recorded)} if len(self.lab.regions) == 3 else {}),
        }

    def cilium_families(self, matrix: facts.ReachabilityMatrix) -> dict[str, Any]:
        small = cilium_world.perfect_cilium(regions=len(self.lab.regions))
        mesh, name = cilium_world._Mesh(1), cilium_world.cluster
        server = small.inventory.nodes[0]
        mesh.plan, mesh.nodes = (
            self.plan,
            [
                replace(server, region=node.region, name=node.name, internal_ip=node.address)
                if node.is_control_plane
                else facts.Node(node.region, node.name, node.address, True)
                for node in self.lab.nodes
            ],
        )
        mesh.blocks = {node.name: node.block for node in self.lab.nodes}

        def on_all_nodes(rows: Iterable[Any], **changes: Any) -> tuple[Any, ...]:
            first = [row for row in rows if row.node.endswith("node1")]
            return tuple(
                replace(row, node=n.name, **changes) for row in first for n in self.lab.region(row.region).nodes
            )

        def known(node: LabNode, owner: LabNode) -> Iterator[facts.KnownNode]:
            yield facts.KnownNode(node.region, node.name, name(owner.region), owner.name, owner.address, (owner.block,))

        def health(node: LabNode, owner: LabNode) -> Iterator[facts.NodeHealth]:
            yield facts.NodeHealth(node.region, node.name, name(owner.region), owner.name, True)

        addresses = {name(region.name): tuple(node.address for node in region.nodes) for region in self.lab.regions}
        federation = replace(
            small.federation,
            remotes=on_all_nodes(small.federation.remotes, nodes=self.plan.regions[0].node_count),
            identities=on_all_nodes(small.federation.identities),
            settings=tuple(
                replace(setting, addresses=addresses[setting.remote]) for setting in small.federation.settings
            ),
            nodes=self.tables(known, "name", own=True),
            health=self.tables(health, "name", own=True),
        )
        pools = tuple(replace(pool, cidr=self.plan.region(pool.region).pod_cidr) for pool in small.addressing.pools)
        blocks = tuple(facts.IpamBlock(node.region, node.block, node.name) for node in self.lab.nodes)
        return {
            "inventory": cilium_world._inventory(mesh, matrix),
            "addressing": self.with_block_size(facts.Addressing(pools, blocks)),
            "configuration": cilium_world._configuration(mesh),
            "routing": facts.Routing((), ()),
            "paths": cilium_world._paths(mesh, matrix),
            "components": cilium_world._components(mesh),
            "federation": self.with_connects(federation),
        }

    def with_block_size(self, addressing: facts.Addressing) -> facts.Addressing:
        size = self.plan.regions[0].block_size
        return replace(addressing, pools=tuple(replace(pool, block_size=size) for pool in addressing.pools))

    def with_connects(self, federation: facts.Federation) -> facts.Federation:
        endpoints: dict[str, list[DatastoreEndpoint]] = {region.name: [] for region in self.plan.regions}
        for setting in federation.settings:
            endpoints[setting.region] += (
                DatastoreEndpoint(setting.remote, address, setting.port) for address in setting.addresses
            )
        connects = (
            facts.DatastoreProbe(*node, target.remote, target.address, target.port, OPEN)
            for node, targets in select_endpoints(list(self.nodes), endpoints, self.sample).items()
            for target in targets
        )
        return replace(federation, connects=tuple(connects))

    def underlay(self, inventory: facts.Inventory) -> facts.Underlay:
        ports = plan_port_probes(self.plan, inventory)
        traced = remote_targets(ports.endpoints, self.sample or NodeSample(SEED, MAX_TRACE_TARGETS))
        return facts.Underlay(
            traces=tuple(
                facts.Traceroute(a, b, (self.lab.region(a.region).gateway, None, b.address), reached=True)
                for a in ports.endpoints
                for b in traced[a.region, a.node]
            ),
            port_probes=tuple(
                facts.UnderlayPortProbe(spec.source, spec.target, spec.role, spec.port, OPEN)
                for spec in ports.probe_specs(self.sample)
            ),
            outside=tuple(
                facts.ExternalPortProbe(kind, *key, str(node.public_address), role, ProbeProtocol.TCP, port, outcome)
                for kind, outcome in ((VantageKind.ADMIN, OPEN), (VantageKind.INTERNET, ProbeOutcome.DROPPED))
                for key, node in self.nodes.items()
                for role, port in ports.external_ports(kind, node.address)
            ),
            vantages=(VantageKind.ADMIN, VantageKind.INTERNET),
            settings=tuple(facts.KernelSetting(*key, "net.ipv4.ip_forward", "1", "1") for key in self.nodes),
            clocks=tuple(facts.ClockOffset(*key, 0.001, 0.004) for key in self.nodes),
            node_sample=self.sample,
        )

    def mtu(self) -> facts.Mtu:
        paths = []
        for group, size in ((self.pods, 1450), (self.hosts, 1500)):
            ends = [pod.endpoint for pod in group]
            peers = remote_targets(ends, self.sample or NodeSample(SEED, MAX_TARGETS))
            result = size, None, size, size + 1, facts.OversizeFailure.LOCAL, None, size, size - 52
            paths += (facts.PathMtu(a, b, *result) for a in ends for b in peers[a.region, a.node])
        last, size = {pod.region: pod.endpoint for pod in self.pods}.values(), self.plan.bulk_bytes
        transfers = (facts.BulkTransfer(a, b, size, size, 0.4, 0.02, 0) for a in last for b in last if a != b)
        return facts.Mtu(tuple(paths), tuple(transfers))

    def encapsulation(self) -> facts.EncapsulationFacts:
        device, port, vni = self.tunnel

        def packet(a: ProbePod, b: ProbePod) -> facts.CapturedPacket:
            outer = (self.nodes[end.region, end.node].address for end in (a, b))
            return facts.CapturedPacket(*outer, 17, port, vni or 2, False, a.address, b.address, 91)

        marked = [(pair.source, pair.target) for pair in choose_pairs(self.pods)]
        internal = (
            facts.CraftedTunnelPacket(
                PacketOrigin.MESH_NODE, *a, str(self.nodes[a].address), *b, self.nodes[b].address, True, True
            )
            for a, b in select_pairs(self.sample, list(self.nodes), list(self.nodes))
        )
        external = (
            facts.CraftedTunnelPacket(PacketOrigin.EXTERNAL, "", "internet", "", *key, n.public_address, False, False)
            for key, n in self.nodes.items()
        )
        return facts.EncapsulationFacts(
            tunnels=tuple(facts.TunnelInterface(*key, device, "vxlan", port, vni) for key in self.nodes),
            captures=tuple(
                facts.Capture(
                    at.region, at.node, "eth0", a.endpoint, b.endpoint, True, True, (packet(a, b), packet(b, a))
                )
                for a, b in marked
                for at in (a, b)
            ),
            crafted=(*internal, *external),
            external_hosts=("internet",),
            node_sample=self.sample,
        )


def count_probes(families: dict[str, Any]) -> dict[str, int]:
    """Return the number of probes of each kind that involves two nodes."""
    parts = {
        "reachability": ("probes",),
        "underlay": ("traces", "port_probes"),
        "mtu": ("paths",),
        "encapsulation": ("captures", "crafted"),
        "federation": ("connects",),
        "performance": ("rtts", "transfers"),
        "loss": ("samples",),
        "idle": ("samples",),
    }
    return {f"{family}.{name}": len(getattr(families[family], name)) for family in parts for name in parts[family]}


def write_recording(profile: str, count: int, folder: Path) -> int:
    """Write a recording with `count` nodes in each of three regions; return its number of probes."""
    fleet = from_json(Fleet, (RECORDINGS / profile / "fleet.json").read_bytes())
    mesh = LargeMesh(profile, count, fleet.full_mesh_limit)
    families, target = mesh.families(), folder / "facts"
    clusters = tuple(ClusterHandle(region.name, "", region.name) for region in mesh.plan.regions)
    target.mkdir(parents=True)
    without_database = fleet.capabilities - {Capability.DATABASE}
    fleet = replace(fleet, plan=mesh.plan, clusters=clusters, capabilities=without_database)
    (folder / "fleet.json").write_text(to_json(fleet))
    for family, observed in families.items():
        write_facts(facts_file(target, family), observed)
    for family in POLICY_FAMILIES:
        shutil.copy(facts_file(RECORDINGS / profile / "facts", family), target)
    return sum(count_probes(families).values())


if __name__ == "__main__":
    sys.stdout.write(f"{write_recording(sys.argv[1], int(sys.argv[2]), Path(sys.argv[3]))}\n")
