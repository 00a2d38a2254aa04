"""MESH-CP-001 remarks on releases that deprecate the design or are unknown."""

from dataclasses import replace

import pytest

from meshproof.model.cni import Encapsulation
from meshproof.model.verdict import Outcome
from meshproof.suites.control_plane.test_health import test_components_are_healthy as check
from tests.cases.tool_output.test_tool_output import Recording
from tests.topologies import vary


@pytest.mark.parametrize(
    ("recording", "version", "encapsulation", "remarks"),
    [
        ("real-calico-3.33", "release-v3.33", Encapsulation.IPIP, ["deprecated"]),
        ("real-calico-3.33", "v3.32.1", Encapsulation.IPIP, []),
        ("real-calico-3.33", "v3.33.0", Encapsulation.NONE, []),
        ("real-calico-3.33", "v3.34.0", Encapsulation.IPIP, ["deprecated", "is newer than 3.33"]),
        ("real-calico-3.33", "master", Encapsulation.IPIP, []),
        ("real-cilium", "v1.20.1", Encapsulation.VXLAN, []),
        ("real-cilium", "v1.21.0", Encapsulation.VXLAN, ["is newer than 1.20"]),
    ],
)
def test_remarks(recording, version, encapsulation, remarks):
    mesh = Recording(recording)
    components = tuple(replace(component, version=version) for component in mesh.components.components)
    verdict = check(
        vary(mesh.plan, encapsulation=encapsulation), replace(mesh.components, components=components), mesh.inventory
    )
    assert verdict.outcome is Outcome.MET
    assert all(text in remark for text, remark in zip(remarks, verdict.remarks, strict=True))
