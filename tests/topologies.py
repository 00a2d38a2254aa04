"""Sample topologies with the size of the published environments, for tests that judge synthetic facts.

Unlike the labs, they have three CockroachDB pods per region whatever the node count, VXLAN with both CNIs, and k3s on
Azure.
"""

from dataclasses import fields, replace
from unittest.mock import patch

import yaml

from meshproof.lab import topology
from meshproof.model.cni import Encapsulation
from meshproof.model.plan import CniSettings, PolicyPlan
from tests.paths import ROOT


class SampleTopology(topology.LabTopology):
    encapsulation = Encapsulation.VXLAN

    @property
    def plan(self):
        plan = super().plan
        database = replace(plan.database, replicas=topology.DATABASE_REPLICAS[self.engine])
        return replace(plan, database=database, flows=(), embedded_etcd=None)


def _sample(build, name, **options):
    with patch.object(topology, "_check_size"):  # a lab has at least two nodes per region, but a cluster need not
        return SampleTopology(**vars(build(name, **options)))


def aws_calico(name, *, nodes=4, **options):
    return _sample(topology.aws_calico, name, nodes=nodes, **options)


def azure_cilium(name, *, nodes=3, **options):
    return _sample(topology.azure_cilium, name, nodes=nodes, **options)


SAMPLES = {"aws-calico": aws_calico, "azure-cilium": azure_cilium}


def vary(plan, **changes):
    """Like `replace`, but also takes the keys of the `cni` section, with `cni` for its kind."""
    names = {field.name: field.name for field in fields(CniSettings)} | {"cni": "kind"}
    cni = {names[name]: changes.pop(name) for name in list(changes) if name in names}
    return replace(plan, cni_settings=replace(plan.cni_settings, **cni), **changes)


def with_flows(plan, *flows):
    """Replace `policy.allow`."""
    return replace(plan, policy=replace(plan.policy, all_flows=flows))


def with_documented_policy(plan):
    """Use the example of the manual, whose clients may use only the SQL port of their own region."""
    example = (ROOT / "docs/reference/areas/policy.md").read_text().split("```yaml\n")[1].split("```")[0]
    return replace(plan, policy=PolicyPlan.parse(yaml.safe_load(example)["policy"]))
