"""The IPv6 pod CIDRs of a dual-stack environment file."""

import pytest
import yaml
from pydantic import ValidationError

from meshproof.provision.environment.checks import check_plan
from meshproof.provision.environment.model import Environment
from tests.unit.provision.environment.test_errors import VALID


def environment(*cidrs):
    document = yaml.safe_load(VALID)
    for region, cidr in zip(document["regions"], cidrs, strict=True):
        region["ipv6_pod_cidr"] = cidr
    return Environment.parse(document)


def test_accepts_dual_stack():
    dual_stack = environment("fd00:1::/56", "FD00:2:0::/56")
    assert not list(check_plan(dual_stack))
    assert dual_stack.plan().dual_stack
    assert "fd00:2::/56" in Environment.from_plan(dual_stack.plan(), provider=dual_stack.provider).to_yaml()


@pytest.mark.parametrize(("second", "message"), [(None, "is missing"), ("fd00:1::/64", "overlaps")])
def test_rejects_inconsistent_regions(second, message):
    (problem,) = check_plan(environment("fd00:1::/56", second))
    assert message in problem.what


@pytest.mark.parametrize("cidr", ["10.0.0.0/8", "fd00::", "fd00::1/64", 6])
def test_rejects_malformed_cidr(cidr):
    with pytest.raises(ValidationError, match=r"not an IPv6 CIDR|host bits"):
        environment(cidr, "fd00:2::/56")
