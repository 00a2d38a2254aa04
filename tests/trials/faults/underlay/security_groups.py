"""Security group faults (NET-UNDR): blocked required traffic, open ports and unplanned rules.

Traffic is blocked by narrowing an allow rule on AWS, and by adding a deny rule on Azure. Security groups are stateful,
so only new connections fail.
"""

from collections.abc import Iterator
from ipaddress import IPv4Network

from meshproof.lab.network.cloud import ANY_SOURCE, ICMP, TCP, UDP
from meshproof.lab.topology import ADMIN_ADDRESS, AZURE, CILIUM_PORT, LabRegion, LabTopology
from meshproof.model.facts import SecurityRule
from meshproof.model.layer import Layer
from tests.trials.faults.expectations import OVERLAY_DOWN, ids
from tests.trials.faults.model import Fault
from tests.trials.faults.steps.cloud import EditRouterChain, add_rule, edit_security_group, with_sources, without_rule


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the security group faults that apply to the lab's cloud provider."""
    first, second, third = lab.regions
    etcd = SecurityRule("etcd-debug", True, TCP, (ANY_SOURCE,), ports=(2379, 2379), priority=360)
    yield _fault(
        "etcd-open-to-the-world",
        "opens etcd to any source",
        "NET-UNDR-014",
        add_rule(lab, third, etcd),
        ids("NET-UNDR", 13),
    )
    yield _fault(
        "ssh-open-to-the-world",
        "opens SSH to any source",
        "NET-UNDR-015",
        edit_security_group(lab, second, with_sources("NsgRuleSSH" if lab.cloud == AZURE else "ssh", "")),
        ids("NET-UNDR", 13),
    )
    steps = _deny_rules(lab) if lab.cloud == AZURE else _narrowed_rules(lab)
    for name, traffic, requirement, follows in _REQUIRED_TRAFFIC:
        yield _fault(f"security-group-blocks-{name}", f"blocks {traffic}", requirement, steps[name], follows)
    if lab.cloud != AZURE:
        step = edit_security_group(lab, third, with_sources("bgp", str(third.plan.node_cidr)))
        description = "opens the BGP port to its own nodes only"
        yield _fault("bgp-closed-between-regions", description, "NET-UNDR-011", step, ids("NET-ROUTE", 6, 21))
        return
    debug = SecurityRule("NsgRuleDebug", True, TCP, lab.plan.underlay.administrators, ports=(8080, 8080), priority=350)
    yield _fault("unplanned-rule", "has a leftover debugging rule", "NET-UNDR-013", add_rule(lab, first, debug))
    yield _fault(
        "planned-rule-missing",
        "does not open SSH to administrators",
        "NET-UNDR-013",
        edit_security_group(lab, third, without_rule("NsgRuleSSH")),
        frozenset({"NET-UNDR-012", "NET-UNDR-014", "NET-MTU-009", "NET-DNS-017"}),
    )


_REQUIRED_TRAFFIC = (
    # Path tracing, the peering independence check and cilium-health all use ping.
    ("ping", "ICMP echo requests", "NET-UNDR-006", ids("NET-UNDR", 7, 8) | {"MESH-CP-015"}),
    ("tunnel", "tunnel traffic from one region", "NET-UNDR-010", OVERLAY_DOWN),
    (
        "control-plane",
        "the mesh control plane port",
        "NET-UNDR-011",
        ids("MESH-CP", 2, 3, 4, 5, 6, 8, 12, 18) | {"NET-ROUTE-006"},
    ),
    ("kubelet", "the kubelet port, except for the API server", "NET-UNDR-011", frozenset[str]()),
    ("pmtud", "ICMP Fragmentation Needed", "NET-MTU-002", frozenset[str]()),
)
"""(name, description, requirement, follows)."""


def _narrowed_rules(lab: LabTopology) -> dict[str, EditRouterChain]:
    """Return the steps for AWS, by the traffic that each blocks."""
    first, second, third = lab.regions
    edits = {
        "ping": (third, without_rule("ping")),
        "tunnel": (second, with_sources("ipip", f"{{ {first.plan.node_cidr}, {second.plan.node_cidr} }}")),
        "control-plane": (second, with_sources("kubernetes-api", f"{{ {second.plan.node_cidr}, {ADMIN_ADDRESS} }}")),
        "kubelet": (first, with_sources("kubelet", str(first.nodes[0].address))),
        "pmtud": (third, without_rule("path-mtu")),
    }
    return {name: edit_security_group(lab, region, edit) for name, (region, edit) in edits.items()}


def _deny_rules(lab: LabTopology) -> dict[str, EditRouterChain]:
    """Return the steps for Azure, by the traffic that each blocks."""
    first, second, third = lab.regions
    vnets = tuple(region.plan.network for region in lab.regions if region.plan.network)
    workers = tuple(IPv4Network(node.address) for node in first.nodes[1:])

    def deny(region: LabRegion, protocol: int, sources: tuple[IPv4Network, ...], port: int) -> EditRouterChain:
        return add_rule(lab, region, SecurityRule("Deny", False, protocol, sources, (port, port), priority=400))

    return {
        "ping": add_rule(lab, third, SecurityRule("Deny", False, ICMP, vnets, icmp=(8, None), priority=400)),
        "tunnel": deny(second, UDP, (third.plan.node_cidr,), CILIUM_PORT),
        "control-plane": deny(second, TCP, vnets, second.kvstore_port),
        "kubelet": deny(first, TCP, workers, 10250),
        "pmtud": add_rule(lab, third, SecurityRule("Deny", False, ICMP, vnets, icmp=(3, 4), priority=400)),
    }


def _fault(
    name: str, description: str, requirement: str, step: EditRouterChain, follows: frozenset[str] = frozenset()
) -> Fault:
    summary = f"the security group of {step.region.name} {description}"
    return Fault(name, summary, Layer.UNDERLAY, requirement, (step,), follows=follows)
