"""Measurement of stalls and idle periods."""

import pytest

from meshproof.analysis.survival.availability import longest_idle, longest_stall
from meshproof.model.facts.operation import Operation, OperationResult, OperationType


def build_history(*operations):
    """Build operations from (invoked, completed, acknowledged), sorted by completion."""
    history = [
        Operation(
            n,
            n,
            "east",
            OperationType.READ,
            "r",
            (),
            (),
            invoked,
            completed,
            OperationResult.OK if ok else OperationResult.FAILED,
        )
        for n, (invoked, completed, ok) in enumerate(operations)
    ]
    return sorted(history, key=lambda operation: operation.completed)


@pytest.mark.parametrize(
    ("operations", "stall"),
    [
        ([(1, 1.5, True), (8, 8.5, True)], 0.5),  # idle time does not count
        ([(1, 1.5, True), (2, 8.5, True)], 6.5),  # pending time does
        ([(1, 7, True), (2, 3, True)], 4),  # another client's success splits the stall
        ([(1, 1.5, True), (2, 2.1, False), (5, 5.1, False), (6, 6.5, True)], 4.5),  # failures do not end it
        ([(1, 1.5, True), (6, 20, True)], 4),  # truncated at the end of the window
        ([(-3, 2, True)], 2),  # truncated at its start
        ([], 0),
    ],
)
def test_longest_stall(operations, stall):
    assert longest_stall(build_history(*operations), 0, 10) == pytest.approx(stall)


@pytest.mark.parametrize(
    ("operations", "idle"),
    [
        ([], 10),
        ([(0, 10, True)], 0),
        ([(-5, 3, True), (4, 9.5, True)], 1),
        ([(1, 8, True), (2, 3, True)], 2),
        ([(-5, -1, True), (11, 12, True)], 10),
    ],
)
def test_longest_idle(operations, idle):
    assert longest_idle(build_history(*operations), 0, 10) == pytest.approx(idle)
