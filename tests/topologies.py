"""Sample topologies with the size of the published environments, for tests that judge synthetic facts.

Unlike the labs, they have three CockroachDB pods per region whatever the node count, and VXLAN with both CNIs.
"""

from dataclasses import replace

from analysis.core.plan import Encapsulation
from lab import topology


class SampleTopology(topology.LabTopology):
    encapsulation = Encapsulation.VXLAN

    @property
    def plan(self):
        plan = super().plan
        return replace(plan, database=replace(plan.database, replicas=topology.DATABASE_REPLICAS[self.engine]))


def aws_calico(name, *, nodes=4, **options):
    return SampleTopology(**vars(topology.aws_calico(name, nodes=nodes, **options)))


def azure_cilium(name, *, nodes=3, **options):
    return SampleTopology(**vars(topology.azure_cilium(name, nodes=nodes, **options)))


SAMPLES = {"aws-calico": aws_calico, "azure-cilium": azure_cilium}
