"""IPv6-only resources and ended associations in EC2 responses are ignored."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from meshproof.provision.cloud.aws_facts import parse_networks
from tests.cases.harness import read_case
from tests.topologies import aws_calico

HERE = Path(__file__).parent
NOISE = read_case(HERE / "aws_noise.yaml")
HEALTHY = json.loads(read_case(HERE.parent / "tool_output/controls/aws-one-subnet.yaml")["answers"])


def facts_with(added):
    region = aws_calico("demo").plan.regions[0]
    networks = parse_networks(
        [region], {region.name: {kind: items + added.get(kind, []) for kind, items in HEALTHY.items()}}
    )
    return replace(networks, route_tables=tuple(table for table in networks.route_tables if table.subnets))


@pytest.mark.parametrize("name", NOISE)
def test_noise_does_not_change_facts(name):
    assert facts_with(NOISE[name]) == facts_with({})
