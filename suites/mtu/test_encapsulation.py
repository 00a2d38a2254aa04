"""Check tunnel encapsulation with packet captures and crafted packets."""

import pytest

from meshproof.analysis.mtu.encapsulation import (
    judge_encapsulated,
    judge_external_tunnel_packets,
    judge_no_pod_address_leak,
    pcap_files,
)
from meshproof.model.verdict import Outcome


@pytest.mark.requirement("NET-MTU-004")
@pytest.mark.needs("node-probes", "packet-capture")
def test_packets_between_clusters_are_encapsulated(plan, facts, evidence, require):
    verdict = judge_encapsulated(plan, facts.inventory, facts.encapsulation)
    if verdict.outcome is not Outcome.NOT_APPLICABLE:
        for name, content in pcap_files(facts.encapsulation.captures).items():
            evidence.data(name, content)
    require(verdict)


@pytest.mark.requirement("NET-MTU-005")
@pytest.mark.needs("node-probes", "packet-capture")
def test_no_pod_address_in_outer_headers(plan, facts, require):
    require(judge_no_pod_address_leak(plan, facts.addressing, facts.encapsulation))


@pytest.mark.tested_if("probes.capture is set and a node has a public address")
@pytest.mark.requirement("NET-MTU-009")
@pytest.mark.needs("node-probes", "outside")
def test_external_tunnel_packets_reach_no_pod(plan, facts, require):
    require(judge_external_tunnel_packets(plan, facts.encapsulation, facts.underlay, facts.networks.instances))
