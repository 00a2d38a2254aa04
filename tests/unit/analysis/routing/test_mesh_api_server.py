"""Which step is blamed if a cluster cannot connect to another's clustermesh-apiserver."""

from dataclasses import replace

import pytest

from meshproof.analysis.routing.mesh_updates import MeshUpdates
from meshproof.model.facts import Federation, Inventory, ProbeOutcome
from meshproof.model.fleet import Fleet
from meshproof.model.setup import SetupStep
from meshproof.storage.facts import read_facts
from tests.paths import ROOT

RECORDING = ROOT / "tests/cases/drawn/azure-cilium/refuse-tcp-2379-clustermesh-apiserver-node-2"


@pytest.mark.parametrize(
    ("eastus", "westus", "step"),
    [
        (ProbeOutcome.REFUSED, ProbeOutcome.REFUSED, SetupStep.MESH_API_SERVER),
        (ProbeOutcome.REFUSED, ProbeOutcome.OPEN, None),
        (ProbeOutcome.PROHIBITED, ProbeOutcome.PROHIBITED, None),
        (ProbeOutcome.DROPPED, ProbeOutcome.OPEN, SetupStep.MESH_FIREWALL),
    ],
)
def test_the_server_is_blamed_only_if_it_refuses_every_cluster(eastus, westus, step):
    federation = read_facts(RECORDING / "facts/federation.json.gz", Federation)
    outcomes = {"eastus": eastus, "westus": westus}
    connects = tuple(replace(probe, outcome=outcomes.get(probe.region, probe.outcome)) for probe in federation.connects)
    mesh = MeshUpdates(
        read_facts(RECORDING / "fleet.json", Fleet),
        read_facts(RECORDING / "facts/inventory.json.gz", Inventory),
        replace(federation, connects=connects),
    )
    assert mesh.explain("eastus", "northeurope").step is step
