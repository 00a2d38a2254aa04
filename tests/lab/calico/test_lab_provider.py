"""The lab provider, with an ephemeral lab and with a running named lab."""

import subprocess
from collections import Counter
from dataclasses import replace
from datetime import timedelta
from ipaddress import IPv4Network
from itertools import permutations

import pytest

from meshproof.lab.network.cloud import security_group
from meshproof.lab.topology import aws_calico
from meshproof.model.fleet import Capability, VantageKind
from meshproof.provision.environment.file import load_environment
from meshproof.provision.errors import ProvisionError
from meshproof.provision.progress import NoProgress
from meshproof.provision.provider import provider_for
from meshproof.provision.providers.lab import lab_environment

DELETE_FIRST_RULE = (
    "nft delete rule bridge vpc mesh-nodes handle "
    "$(nft -a list chain bridge vpc mesh-nodes | sed -n 's/.*debug.*handle //p')"
)


def sorted_sources(group):
    """Normalize the order of sources, which nftables does not preserve."""
    return replace(group, rules=tuple(replace(rule, sources=tuple(sorted(rule.sources))) for rule in group.rules))


def test_named_lab_survives_down(lab, provider, fleet, monkeypatch):
    provider.wait_ready(fleet, timedelta(seconds=60))
    monkeypatch.setattr(
        "meshproof.provision.providers.lab.ends_with_this_process", lambda _lab: False
    )  # as in another process
    provider.down(fleet)

    assert lab.state.process.alive
    assert {handle.region for handle in fleet.clusters} == {"us-east-1", "us-east-2", "us-west-1"}
    assert {handle.kubeconfig for handle in fleet.clusters} == {str(lab.folder.verifier_kubeconfig)}
    assert Capability.DISRUPTION in fleet.capabilities
    assert any("BIRD 2" in text for _, text in fleet.stand_ins)


def test_vpc_facts_reflect_live_routers(provider, fleet, at):
    planned = provider.networks(fleet)
    at("us-east-1/vpc", "ip", "address", "add", "10.0.9.1/24", "dev", "subnet")
    try:
        changed = provider.networks(fleet)
    finally:
        at("us-east-1/vpc", "ip", "address", "delete", "10.0.9.1/24", "dev", "subnet")

    assert planned.gaps == ()
    assert [network.cidr for network in planned.networks] == [IPv4Network(f"10.{index}.0.0/16") for index in range(3)]
    assert planned.networks[0].subnets == (IPv4Network("10.0.1.0/24"),)
    assert changed.networks[0].subnets == (IPv4Network("10.0.1.0/24"), IPv4Network("10.0.9.0/24"))


@pytest.fixture
def networks(provider, fleet):
    """A function that reads the current cloud facts."""
    return lambda: provider.networks(fleet)


def test_cloud_facts_match_topology(networks):
    facts, lab = networks(), aws_calico("expected")

    assert [(set(group.rules), group.region) for group in map(sorted_sources, facts.security_groups)] == [
        (set(sorted_sources(security_group(lab, region)).rules), region.name) for region in lab.regions
    ]
    assert [
        (instance.node, instance.address, instance.public_address, instance.groups) for instance in facts.instances
    ] == [(node.name, node.address, node.public_address, ("mesh-nodes",)) for node in lab.nodes]
    assert [(end.region, end.peer_region, end.state) for end in facts.peerings] == [
        (one.name, other.name, "active") for one, other in permutations(lab.regions, 2)
    ]


def test_manual_rule_appears_in_facts(networks, at):
    opened = ("tcp", "dport", "26257", "accept", "comment", "debug")
    at("us-east-1/vpc", "nft", "insert", "rule", "bridge", "vpc", "mesh-nodes", *opened)
    try:
        changed = networks()
    finally:
        at("us-east-1/vpc", "sh", "-c", DELETE_FIRST_RULE)

    assert [(rule.name, rule.ports, rule.sources) for rule in changed.security_groups[0].rules[:1]] == [
        ("debug", (26257, 26257), (IPv4Network("0.0.0.0/0"),))
    ]
    assert networks().security_groups[0].rules[0].name == "ssh"


def test_disabled_source_check_is_ip_forwarding(networks, at):
    at("us-east-1/vpc", "nft", "delete", "element", "bridge", "vpc", "checked", "{ node-2 }")
    try:
        changed = networks()
    finally:
        at("us-east-1/vpc", "nft", "add", "element", "bridge", "vpc", "checked", "{ node-2 }")

    assert [instance.node for instance in changed.instances if instance.ip_forwarding] == ["us-east-1-node-2"]


def test_vantage_points_have_their_addresses(fleet):
    for point in fleet.vantage_points:
        result = subprocess.run([*point.command, "ip", "-br", "-4", "address"], capture_output=True, text=True)
        assert str(point.address or "169.254.") in result.stdout

    assert Counter(point.kind for point in fleet.vantage_points) == {
        VantageKind.ADMIN: 1,
        VantageKind.INTERNET: 1,
        VantageKind.ROUTER: 3,
        VantageKind.NODE: 6,
    }


def test_rejects_plan_that_differs_from_profile(lab, tmp_path):
    environment = lab_environment("aws-calico", regions=2)
    region = replace(environment.regions[0], as_number=65000)
    changed = replace(environment, regions=(region, *environment.regions[1:]))

    with pytest.raises(ProvisionError, match="derived from the region and node counts"):
        provider_for(changed).up(changed, folder=tmp_path, progress=NoProgress())


def test_unknown_name_lists_existing_labs(lab, tmp_path):
    environment = load_environment(lab.folder.environment)
    other = replace(environment, provider=replace(environment.provider, name="missing"))

    with pytest.raises(ProvisionError, match="no such lab") as caught:
        provider_for(other).up(other, folder=tmp_path, progress=NoProgress())
    assert lab.state.name in str(caught.value)


def test_lab_files_are_private(lab):
    secrets = [lab.folder.admin_kubeconfig, lab.folder.verifier_kubeconfig, *lab.folder.pki.rglob("*-key.pem")]
    secrets.append(lab.folder.ssh / "id_ed25519")

    assert lab.folder.path.stat().st_mode & 0o077 == 0
    assert [file for file in secrets if file.stat().st_mode & 0o077] == []


def test_no_token_on_command_lines(lab):
    rows = (row for file in lab.folder.pki.rglob("tokens.csv") for row in file.read_text().splitlines())
    tokens = {row.partition(",")[0] for row in rows}
    assert tokens
    command_lines = subprocess.run(["ps", "-eo", "args"], capture_output=True, text=True).stdout

    assert [token for token in tokens if token in command_lines] == []
