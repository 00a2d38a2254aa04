"""Say which steps of the set-up a run has confirmed (docs/guides/building.md)."""

from collections.abc import Collection

from meshproof.model.cni import Cni
from meshproof.model.plan import Plan
from meshproof.model.setup import SetupStep

_SESSIONS, _PODS = "NET-ROUTE-006", "NET-POD-002"

_Steps = dict[SetupStep, tuple[str, ...]]
"""The steps of a design, each with the requirements of which any one, if it is met, confirms it."""

_ALL: _Steps = {
    SetupStep.CIDRS: ("NET-ADDR-005",),
    SetupStep.PEERINGS: ("NET-UNDR-006", _SESSIONS, _PODS),
    SetupStep.DNS_FORWARDING: ("NET-DNS-006",),
    SetupStep.CERTIFICATES: ("SEC-TLS-004",),
    SetupStep.JOIN_LIST: ("DB-FORM-007",),
}


def _steps_of(cni: Cni) -> _Steps:
    match cni:
        case Cni.CALICO_BGP:
            return {
                SetupStep.BGP_FIREWALL: (_SESSIONS,),
                SetupStep.AS_NUMBERS: ("NET-ROUTE-001",),
                SetupStep.ROUTE_REFLECTORS: ("NET-ROUTE-003",),
                SetupStep.BGP_PEERS: ("NET-ROUTE-007",),
                SetupStep.IP_POOLS: ("NET-ROUTE-013",),
            }
        case Cni.CILIUM_CLUSTERMESH:
            return {
                SetupStep.CLUSTER_IDS: ("NET-ROUTE-001",),
                SetupStep.MESH_CA: (_SESSIONS,),
                SetupStep.MESH_API_SERVER: (_SESSIONS,),
                SetupStep.MESH_FIREWALL: (_SESSIONS,),
                SetupStep.MESH_CONNECTIONS: (_SESSIONS,),
            }
        case Cni.NATIVE:
            return {}


def confirmed_steps(plan: Plan, missing: SetupStep, met: Collection[str]) -> list[SetupStep]:
    """Return the mesh set-up steps before `missing` that the `met` requirement ids show to be done, in order."""
    data_path = (SetupStep.POD_ROUTES, SetupStep.POD_FIREWALL) if plan.vpc_routes_pods else (SetupStep.TUNNEL_FIREWALL,)
    steps = _ALL | _steps_of(plan.cni) | dict.fromkeys(data_path, (_PODS,))
    if plan.cni is Cni.CALICO_BGP and plan.services_routed:
        steps[SetupStep.SERVICE_CIDRS] = ("NET-POD-008",)
    earlier = list(SetupStep)[: missing.position]
    return [step for step in earlier if any(identifier in met for identifier in steps.get(step, ()))]
