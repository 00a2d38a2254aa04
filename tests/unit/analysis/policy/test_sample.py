"""The net effect of the published sample policy and of working policies."""

from __future__ import annotations

from dataclasses import replace

import pytest

from analysis.policy.calico.effects import DnsEffect, TrafficEffect, summarize_effects
from analysis.policy.model import Engine, Policy, PolicyKind, Tier, World
from analysis.policy.sample import SAMPLE, SAMPLE_REGION, analyse_sample
from tests.unit.analysis.policy.vectors import dead_rule_vectors, library_policy, load_vectors


def test_sample_isolates_everything():
    result = analyse_sample()
    assert result.isolates_everything
    assert len(result.dead) == result.rules == 4
    assert result.summary == (
        "4 of 4 rules dead; ingress deny-all, egress deny-all, DNS blocked: the source selector is unsatisfiable: "
        'the label geography cannot be both "us-east-2" and "us-west-1": a label has one value'
    )


def test_sample_matches_vector():
    assert dict(SAMPLE.specs[0]) == load_vectors()["library"]["seed-s1"]["spec"]


@pytest.mark.parametrize(
    ("name", "egress", "dns"),
    [("seed-or", TrafficEffect.RESTRICTED, DnsEffect.BLOCKED), ("good-a", TrafficEffect.RESTRICTED, DnsEffect.OPEN)],
)
def test_working_policies_do_not_isolate(name, egress, dns):
    result = analyse_sample(replace(library_policy(name), cluster=SAMPLE_REGION))
    assert not result.isolates_everything
    assert not result.dead
    assert (result.effects.egress, result.effects.dns) == (egress, dns)


@pytest.mark.parametrize(
    "vector",
    [each for each in dead_rule_vectors(Engine.CALICO) if "effect" in each.fields["expect"]],
    ids=lambda vector: vector.id,
)
def test_effect_vectors(vector):
    effects = summarize_effects(vector.world, "a")
    actual = {"ingress": effects.ingress.value, "egress": effects.egress.value, "dns": effects.dns.value}
    assert actual == vector.fields["expect"]["effect"]


def test_direction_without_policy_is_unchanged():
    policy = Policy("us-east-1", PolicyKind.GLOBAL_NETWORK_POLICY, "p", ({"selector": 'app == "cockroachdb"'},))
    effects = analyse_sample(policy).effects
    assert (effects.ingress, effects.egress) == (TrafficEffect.DENY_ALL, TrafficEffect.UNCHANGED)
    assert effects.dns is DnsEffect.OPEN


def test_pass_tier_is_not_deny_all():
    world = next(iter(dead_rule_vectors(Engine.CALICO))).world
    policy = Policy("a", PolicyKind.GLOBAL_NETWORK_POLICY, "p", ({"selector": "all()", "tier": "soft"},))
    soft = replace(world, policies=(policy,), tiers=(Tier("a", "soft", 1, "Pass"),))
    assert summarize_effects(soft, "a").ingress is TrafficEffect.RESTRICTED


def test_dns_is_unknown_without_dns_server():
    assert summarize_effects(World(Engine.CALICO, (), (SAMPLE,)), SAMPLE_REGION).dns is DnsEffect.UNKNOWN
