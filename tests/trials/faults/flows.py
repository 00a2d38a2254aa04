"""Faults in the flows that the lab declares (NET-FLOW). No other check probes the upstream resolver over TCP."""

from collections.abc import Iterator

from meshproof.lab.calico.policy.engine import TABLE as CALICO_TABLE
from meshproof.lab.cilium.policy.enforcer import TABLE as CILIUM_TABLE
from meshproof.lab.topology import INTERNET, RESOLVER, LabTopology
from meshproof.model.cni import Cni
from meshproof.model.layer import Layer
from tests.trials.faults.model import Fault, NftFilter
from tests.trials.faults.steps.node import chain
from tests.trials.faults.steps.policy import PLANTED_RULE, TamperWithTable, insert_rule_script, table_has


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield a fault that blocks traffic which must be allowed, and one that allows traffic which must be blocked."""
    region, table = lab.regions[-1], CALICO_TABLE if lab.cni is Cni.CALICO_BGP else CILIUM_TABLE
    yield Fault(
        name="open-flow-rejected",
        summary="the upstream resolver rejects TCP connections",
        layer=Layer.SERVICE,
        requirement="NET-FLOW-001",
        steps=(NftFilter(INTERNET, chain("input", "tcp dport 53 reject with tcp reset")),),
    )
    accept = insert_rule_script("forward", f"ip daddr {RESOLVER} counter accept")
    yield Fault(
        name="closed-flow-accepted",
        summary=f"nodes in {region.name} accept traffic to the upstream resolver before evaluating policy",
        layer=Layer.SERVICE,
        requirement="NET-FLOW-002",
        steps=tuple(TamperWithTable(node, table, accept) for node in region.nodes),
        confirm=table_has(region, table, PLANTED_RULE),
    )
