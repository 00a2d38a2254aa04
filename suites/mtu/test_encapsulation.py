"""Check tunnel encapsulation with packet captures and crafted packets."""

import pytest

from analysis.mtu.encapsulation import (
    judge_encapsulated,
    judge_external_tunnel_packets,
    judge_no_pod_address_leak,
    pcap_files,
)


@pytest.mark.requirement("NET-MTU-004")
@pytest.mark.needs("node-probes", "packet-capture")
def test_packets_between_clusters_are_encapsulated(plan, facts, evidence, require):
    for name, content in pcap_files(facts.encapsulation.captures).items():
        evidence.data(name, content)
    require(judge_encapsulated(plan, facts.inventory, facts.encapsulation))


@pytest.mark.requirement("NET-MTU-005")
@pytest.mark.needs("node-probes", "packet-capture")
def test_no_pod_address_in_outer_headers(plan, facts, require):
    require(judge_no_pod_address_leak(plan, facts.addressing, facts.encapsulation))


@pytest.mark.requirement("NET-MTU-009")
@pytest.mark.needs("node-probes", "outside")
def test_external_tunnel_packets_reach_no_pod(plan, facts, require):
    require(judge_external_tunnel_packets(plan, facts.encapsulation, facts.underlay))
