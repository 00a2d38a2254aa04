"""Find the settings, such as the UDP port, in which the two ends of a tunnel disagree."""

from collections.abc import Iterable, Iterator, Sequence
from typing import assert_never

from meshproof.analysis.routing.settings import calico_setting
from meshproof.model.advice import NextCheck
from meshproof.model.cni import CILIUM, Cni
from meshproof.model.facts import Datapath, Inventory, TunnelInterface
from meshproof.model.facts.findings import describe_nodes
from meshproof.model.formatting import grouped
from meshproof.model.plan import Plan
from meshproof.model.verdict import Finding, Setting


def unplanned_tunnel_port(plan: Plan, tunnels: Iterable[Datapath | TunnelInterface]) -> Setting | None:
    """Return the CNI setting of a cluster whose tunnel uses a UDP port other than the planned one; else None.

    The result is also None if no cluster uses the planned port.
    """
    planned = plan.tunnel_port
    ports = {(tunnel.region, tunnel.port) for tunnel in tunnels if tunnel.port}
    conforming = {region for region, port in ports if port == planned}
    deviating = [(region, port) for region, port in ports if region not in conforming]
    if not (conforming and deviating):
        return None
    region, port = min(deviating)
    effect = f"gives the tunnel UDP port {port}, but other clusters use {planned}"
    match plan.cni:
        case Cni.CALICO_BGP:
            return calico_setting(region, "FelixConfiguration", "default", path="spec.vxlanPort", effect=effect)
        case Cni.CILIUM_CLUSTERMESH:
            return Setting(
                region,
                "ConfigMap",
                "cilium-config",
                path="data.tunnel-port",
                effect=effect,
                resources=("configmap",),
                namespace=plan.cni_settings.namespace or CILIUM.namespace,
            )
        case Cni.NATIVE:
            return None
        case _:
            assert_never(plan.cni)


def differing_settings(plan: Plan, inventory: Inventory, datapaths: Sequence[Datapath]) -> Iterator[Finding]:
    """Yield a finding for each group of nodes whose tunnel port, VNI or encryption differs from that of the rest.

    The right value is the planned one if a node has it, and otherwise the most common one.
    """
    if not plan.cni.has_mesh:
        return
    comparisons = (
        ("port", "UDP port", plan.tunnel_port, plan.cni.mesh.tunnel_port_setting),
        ("vni", "VNI", None, "`vxlanVNI` in FelixConfiguration"),
        ("encryption", "encryption", plan.cni_settings.encryption.value, "the Helm values `encryption.*`"),
    )
    for field, name, planned, key in comparisons:
        nodes = grouped(
            (value, (datapath.region, datapath.node)) for datapath in datapaths if (value := getattr(datapath, field))
        )
        if len(nodes) < 2:
            continue
        right = planned if planned in nodes else max(nodes, key=lambda value: len(nodes[value]))
        setting = unplanned_tunnel_port(plan, datapaths) if field == "port" else None
        for value in sorted(nodes.keys() - {right}):
            yield Finding(
                describe_nodes(nodes[value], inventory),
                f"{name} {right}, as on {len(nodes[right])} of {len(datapaths)} nodes",
                f"{name} {value}",
                cause="nodes that differ in this drop each other's packets, at the latest after their agents restart",
                setting=setting if setting and setting.region in dict(nodes[value]) else None,
                advice=NextCheck(f"Compare {key} in all clusters. An agent reads it only when it starts."),
            )
