"""The history checkers report no false positives, even with indeterminate operations."""

import pytest
from hypothesis import given, settings

from meshproof.analysis.history.check import check_history
from meshproof.model.facts.operation import OperationType
from tests.unit.analysis.history.histories import correct_histories, definite_anomalies

pytestmark = pytest.mark.slow

REGISTERS = (OperationType.READ, OperationType.WRITE, OperationType.COMPARE_AND_SET)


@given(correct_histories())
@settings(max_examples=40, deadline=None)
def test_no_anomaly_is_reported(history):
    operations, finals = history
    assert definite_anomalies(check_history(operations, finals)) == []


@given(correct_histories(op_types=REGISTERS, size=40))
@settings(max_examples=40, deadline=None)
def test_valid_register_histories(history):
    assert check_history(*history) == ()


@given(correct_histories(late=False))
@settings(max_examples=40, deadline=None)
def test_always_decided_without_late_commits(history):
    assert check_history(*history) == ()
