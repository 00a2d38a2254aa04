"""The first step of every design: distinct CIDRs."""

import re
from collections.abc import Iterator
from dataclasses import replace

from meshproof.lab.topology import LabTopology
from meshproof.model.cni import Cni
from meshproof.model.setup import SetupStep
from tests.trials.faults import discover_faults
from tests.trials.faults.model import Fault


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the fault in which an IP pool overlaps another cluster's pod CIDR (Calico) or node subnet (Cilium)."""
    first, second, third = lab.regions
    if lab.cni is Cni.CALICO_BGP:
        name, region, pool = "overlapping-pools", second, next(first.plan.pod_cidr.subnets(prefixlen_diff=2))
    else:
        name, region, pool = "pool-overlaps-node-subnet", third, second.plan.node_cidr
    fault = next(fault for fault in discover_faults("tests.trials.faults.addressing", lab) if fault.name == name)
    yield replace(
        fault,
        name="setup-cidrs",
        database=True,
        names=(re.escape(f"In {region.name}, check which pods have addresses of {pool}"),),
        left_out=SetupStep.CIDRS,
    )
