"""Sets of numbers agree with Python's, and sets of flows are described exactly."""

from ipaddress import ip_address
from itertools import combinations, product

import pytest

from meshproof.analysis.policy import sets
from meshproof.analysis.underlay.security_groups.flow_sets import ANYWHERE, ICMP, TCP, flows, icmp_detail


def intervals(numbers):
    return sets.IntervalSet.of((number, number) for number in numbers)


def test_operations_on_all_small_sets():
    subsets = [set(combination) for size in range(6) for combination in combinations(range(5), size)]
    for left, right in product(subsets, repeat=2):
        a, b = intervals(left), intervals(right)
        assert [a | b, a & b, a - b] == list(map(intervals, (left | right, left & right, left - right)))
        assert (len(a), a <= b, {number for number in range(-1, 6) if number in a}) == (len(left), left <= right, left)


def test_address_families_are_adjacent():
    assert (sets.dual_stack_set(["0.0.0.0/0"]), sets.dual_stack_set(["::/0"])) == (sets.ALL_IPV4, sets.ALL_IPV6)
    assert [sets.address_at(2**32 + step) for step in (-1, 0)] == [ip_address("255.255.255.255"), ip_address("::")]


def everyone(*arguments):
    return flows([ANYWHERE], *arguments)


@pytest.mark.parametrize(
    ("found", "kinds"),
    [
        (everyone(), ["all traffic"]),
        (everyone(None, (1, 2)), ["all traffic (ports 1-2)"]),
        (everyone() - everyone(TCP, (1, 9)), ["IP protocols 0 to 5", "IP protocols 7 to 255", "TCP 0", "TCP 10-65535"]),
        (everyone(ICMP, icmp_detail(3, None)), ["ICMP type 3"]),
        (everyone(ICMP) - everyone(ICMP, icmp_detail(0, 4)), ["ICMP type 0 code 0-3", "ICMP types 0 to 255"]),
        (everyone(47), ["IP protocol 47"]),
    ],
)
def test_description_of_flows(found, kinds):
    assert found.kinds == kinds
    assert str(found).endswith(f"{kinds[-1]} from 0.0.0.0/0")
