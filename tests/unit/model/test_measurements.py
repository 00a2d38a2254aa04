"""Summaries of measured values are sorted, bounded and defined for missing values."""

from ipaddress import IPv4Address

from meshproof.model.measurements import format_counts, format_durations, format_groups, format_values


def test_values():
    assert format_values([8080, None, 0, 22, 22, 26257], "TCP") == "TCP 0, 22, 8080, 26257"
    assert format_values(map(IPv4Address, range(9, 99)), limit=2) == "0.0.0.9, 0.0.0.10 and 88 more"


def test_counts_and_groups():
    assert format_counts(["refused", "open", "open"]) == "open: 2, refused: 1"
    assert format_groups([("west", None), ("east", 65001)], "AS") == "east: AS 65001; west: AS none"


def test_durations():
    assert format_durations([0.0621, None, 0], "RTT") == "RTT 0.00 to 62.10 ms"
    assert format_durations([None], "RTT") == "RTT not measured"
