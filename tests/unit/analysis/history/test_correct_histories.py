"""The history checkers report no false positives, even with indeterminate operations."""

from __future__ import annotations

from hypothesis import given, settings

from analysis.history.check import check
from analysis.history.operation import Act
from tests.unit.analysis.history.histories import certain, correct_histories

REGISTERS = (Act.READ, Act.WRITE, Act.COMPARE_AND_SET)


@given(correct_histories())
@settings(max_examples=40, deadline=None)
def test_no_anomaly_is_reported(history):
    operations, finals = history
    assert certain(check(operations, finals)) == []


@given(correct_histories(op_types=REGISTERS, size=40))
@settings(max_examples=40, deadline=None)
def test_valid_register_histories(history):
    assert check(*history) == ()


@given(correct_histories(op_types=(Act.TRANSFER, Act.READ_BANK), size=40, late=False))
@settings(max_examples=40, deadline=None)
def test_valid_bank_histories(history):
    assert check(*history) == ()


@given(correct_histories(late=False))
@settings(max_examples=40, deadline=None)
def test_always_decided_without_late_commits(history):
    assert check(*history) == ()
