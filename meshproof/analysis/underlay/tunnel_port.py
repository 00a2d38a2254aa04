"""Find the setting because of which the tunnels of two nodes have different UDP ports."""

from collections.abc import Iterable

from meshproof.analysis.routing.settings import calico_setting
from meshproof.model.facts import Datapath, TunnelInterface
from meshproof.model.plan import Cni, Plan
from meshproof.model.verdict import Setting


def unplanned_tunnel_port(plan: Plan, tunnels: Iterable[Datapath | TunnelInterface]) -> Setting | None:
    """Return the setting of a cluster whose tunnels all lack the planned port, provided that another cluster has it."""
    planned = plan.tunnel_port
    ports = {(each.region, each.port) for each in tunnels if each.port}
    conforming = {region for region, port in ports if port == planned}
    deviating = [(region, port) for region, port in ports if region not in conforming]
    if not (conforming and deviating):
        return None
    region, port = min(deviating)
    effect = f"gives the tunnel UDP port {port}, but other clusters use {planned}"
    remedy = f"Set it to {planned}, and restart the CNI's agents in {region}."
    if plan.cni is Cni.CALICO_BGP:
        return calico_setting(
            region, "FelixConfiguration", "default", path="spec.vxlanPort", effect=effect, remedy=remedy
        )
    return Setting(
        region,
        "ConfigMap",
        "cilium-config",
        path="data.tunnel-port",
        effect=effect,
        remedy=remedy,
        resources=("configmap",),
        namespace=plan.cni_settings.namespace or "kube-system",
    )
