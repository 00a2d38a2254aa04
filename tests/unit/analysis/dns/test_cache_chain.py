"""The lifetime of a response in two caches in a row."""

import re
from dataclasses import replace

import pytest

from meshproof.model.plan import Budgets
from meshproof.suites.dns.test_config import test_caches_expire_within_budget as check
from tests.topologies import aws_calico
from tests.unit.analysis.dns.test_dns import perfect_dns, regions, rewrite


@pytest.mark.parametrize(
    ("option", "outcome"),
    [
        ("prefetch 10", "met"),
        ("keepttl", "violated"),
        ("denial 9984 120 120", "violated"),
        ("denial 9984 120", "met"),
        ("denial 9984 120 120\ndisable denial", "met"),
    ],
)
def test_options(option, outcome):
    lab = aws_calico("demo")
    dns = perfect_dns(lab)
    for region in regions(lab):
        dns = rewrite(dns, region, lambda text: re.sub(r"cache \d+( \{[^}]*\})?", f"cache 30 {{\n{option}\n}}", text))
    assert check(replace(lab.plan, budgets=Budgets()), dns).outcome.value == outcome
