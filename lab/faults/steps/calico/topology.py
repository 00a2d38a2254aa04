"""The regions and API paths that the `aws-calico` faults refer to."""

from __future__ import annotations

from lab.topology import LabTopology, aws_calico

LAB: LabTopology = aws_calico("faults")
"""Faults name nodes and addresses of this topology, so they need a lab of the default size."""

EAST, OHIO, WEST = LAB.regions
CALICO = "/apis/crd.projectcalico.org/v1"
