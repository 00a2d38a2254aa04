"""How the wide-area relay assigns frames to paths."""

import struct
from dataclasses import replace

import pytest

from meshproof.lab.network.wide_area import PATH_DELAYS, path_of
from meshproof.lab.topology import aws_calico, topology_from_spec

IPIP, TCP, UDP = 4, 6, 17
MORE_FRAGMENTS = 0x2000


@pytest.mark.parametrize(
    ("protocol", "flags", "paths"),
    [(TCP, 0, len(PATH_DELAYS)), (UDP, 0, len(PATH_DELAYS)), (UDP, MORE_FRAGMENTS, 1), (IPIP, 0, 1)],
)
def test_only_outer_ports_select_a_path(protocol, flags, paths):
    header = struct.pack("!12xHB5xHxB2x8B", 0x0800, 0x45, flags, protocol, 10, 0, 1, 10, 10, 1, 1, 10)
    assert len({path_of(header + struct.pack("!HH", port, 4789)) for port in range(40000, 40100)}) == paths


def test_mode_survives_the_spec():
    topology = replace(aws_calico("far"), wide_area=True)
    assert topology_from_spec(topology.to_spec()) == topology
