"""Tests for the fault steps that edit security groups as nftables listings."""

from ipaddress import IPv4Network

import pytest

from meshproof.lab.admin import CommandOutput, FaultError
from meshproof.lab.topology import aws_calico, azure_cilium
from meshproof.model.facts import SecurityRule
from tests.trials.faults.steps import cloud
from tests.trials.faults.underlay.cloud import faults

LISTING = """\
table bridge vpc {
\tchain mesh-nodes {
\t\tip saddr 198.51.100.20 tcp dport 22 counter packets 0 bytes 0 accept comment "ssh"
\t\tip saddr { 10.0.1.0/24, 10.1.1.0/24 } tcp dport 179 counter packets 0 bytes 0 accept comment "100 bgp"
\t\tcounter packets 0 bytes 0 drop
\t}
}
"""


def test_inserts_rule_first():
    rule = SecurityRule("debug", True, 6, (IPv4Network("0.0.0.0/0"),), ports=(2379, 2379))

    assert cloud.with_rule(rule)(LISTING).splitlines()[2] == '\t\ttcp dport 2379 counter accept comment "debug"'


@pytest.mark.parametrize(("name", "remaining"), [("ssh", "100 bgp"), ("bgp", "ssh")])
def test_removes_rule_by_name(name, remaining):
    text = cloud.without_rule(name)(LISTING)

    assert f'"{remaining}"' in text
    assert f'{name}"' not in text


@pytest.mark.parametrize(
    ("name", "sources", "line"),
    [
        ("ssh", "", "\t\ttcp dport 22 counter"),
        ("bgp", "10.9.1.0/24", "\t\tip saddr 10.9.1.0/24 tcp dport 179 counter"),
    ],
)
def test_replaces_rule_sources(name, sources, line):
    text = cloud.with_sources(name, sources)(LISTING)

    assert line in text
    assert len(text.splitlines()) == len(LISTING.splitlines())


class FakeRouter:
    """A fake router that returns a fixed listing and records the loaded rulesets."""

    def __init__(self):
        self.rulesets = []

    def run(self, _location, argv, *, text=None, check=True):
        if text is not None:
            self.rulesets.append(text)
        return CommandOutput(0, LISTING if "list" in argv else "", "")


def test_heal_restores_chain():
    region, router = aws_calico("test").regions[0], FakeRouter()
    step = cloud.EditRouterChain(region, "bridge", "mesh-nodes", cloud.without_rule("ssh"))

    step.heal(router, step.apply(router))

    assert [text.partition("\n")[0] for text in router.rulesets] == ["flush chain bridge vpc mesh-nodes"] * 2
    assert ['"ssh"' in text for text in router.rulesets] == [False, True]


def test_edit_without_effect_fails():
    step = cloud.EditRouterChain(aws_calico("test").regions[0], "bridge", "mesh-nodes", cloud.without_rule("absent"))

    with pytest.raises(FaultError, match="does not change the chain mesh-nodes"):
        step.apply(FakeRouter())


def test_provider_specific_faults():
    aws, azure = ({fault.name for fault in faults(lab("test"))} for lab in (aws_calico, azure_cilium))

    assert aws - azure == {"unencapsulated-with-source-dest-check"}
    assert "peering-forbids-traffic" in azure - aws
