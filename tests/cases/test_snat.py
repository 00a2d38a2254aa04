"""SNAT to the node's address, the default of the Amazon VPC CNI, is an advisory unless a policy needs the source."""

from dataclasses import replace

import pytest

from meshproof import Finding
from meshproof.analysis.reachability.matrix import truncate
from meshproof.suites.reachability import test_matrix, test_snat
from tests.cases.isolation.test_isolation import observe


@pytest.mark.parametrize("last", [True, None])
def test_the_count_of_further_findings_is_an_advisory_only_if_they_all_are(last):
    findings = [Finding("", "", "", advisory=advisory) for advisory in [True] * 30 + [last]]
    assert truncate(findings, "groups")[-1].advisory is last


def admitting(*cidrs):
    rule = {"from": [{"ipBlock": {"cidr": cidr}} for cidr in cidrs], "ports": [{"port": 26257}, {"port": 8080}]}
    policy = {"apiVersion": "networking.k8s.io/v1", "spec": {"podSelector": {}, "ingress": [rule]}}
    return {"cni": "native", "recorded policies": False, "objects": {"NetworkPolicy <ns>/database": policy}}


def admitting_nodes_by_group():
    rule = {"fromGroups": [{"aws": {"securityGroupsIds": ["sg-1"]}}]}
    policy = {"apiVersion": "cilium.io/v2", "spec": {"endpointSelector": {}, "ingress": [rule]}}
    return {"recording": "azure-cilium", "objects": {"CiliumNetworkPolicy <ns>/nodes": policy}}


@pytest.mark.parametrize(
    ("case", "outcome"),
    [
        pytest.param({"recorded policies": False}, "met", id="no policy"),
        pytest.param(admitting(), "met", id="any source"),
        pytest.param(admitting("192.168.0.0/16", "10.0.0.0/8"), "met", id="pods and nodes"),
        pytest.param(admitting("192.168.0.0/16"), "violated", id="only pods"),
        pytest.param({}, "violated", id="network sets"),
        pytest.param({"recording": "azure-cilium"}, "violated", id="identities"),
        pytest.param(admitting_nodes_by_group(), "inconclusive", id="resolved at run time"),
    ],
)
def test_snat_fails_the_gate_only_if_policy_denies_the_node(case, outcome):
    plan, facts = observe({"recording": "real-calico"} | case)
    matrix, nodes = facts.reachability, {node.name: node.internal_ip for node in facts.inventory.nodes}
    probes = (replace(probe, seen_source=nodes[matrix.endpoints[probe.source].node]) for probe in matrix.probes)
    matrix = replace(matrix, probes=tuple(probes))

    measured = test_matrix.test_no_snat_across_clusters(plan, matrix, facts.inventory)
    evaluated = test_snat.test_policy_admits_translated_sources(plan, matrix, facts.policies)

    assert {violation.advisory for violation in measured.violations} == {True}
    assert evaluated.outcome.value == outcome
    undeclared = test_snat.test_policy_admits_translated_sources(replace(plan, policy=None), matrix, facts.policies)
    assert undeclared.outcome.value == outcome
    assert not any(violation.advisory for violation in evaluated.violations)
