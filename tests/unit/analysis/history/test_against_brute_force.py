"""Compare the history checkers with brute force on small histories, and seed anomalies into valid ones."""

from dataclasses import replace
from itertools import chain, combinations, permutations

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from meshproof.analysis.history.anomaly import AnomalyKind
from meshproof.analysis.history.check import check_history
from meshproof.analysis.history.register import check_register, first_nonlinearizable, observed_value
from meshproof.model.facts.operation import Operation, OperationType
from tests.unit.analysis.history.histories import EAST, FAILED, OK, UNKNOWN, correct_histories

pytestmark = pytest.mark.slow

FEW_EXAMPLES = settings(max_examples=30, deadline=None)


@st.composite
def register_histories(draw):
    """Generate register histories with random read results, linearizable or not."""
    value = st.integers(0, 2)
    operations = []
    for number in range(draw(st.integers(2, 5))):
        op_type = draw(
            st.sampled_from(
                [OperationType.READ, OperationType.READ, OperationType.WRITE, OperationType.COMPARE_AND_SET]
            )
        )
        invoked = draw(st.integers(0, 12))
        result = OK if op_type is OperationType.READ else draw(st.sampled_from([OK, OK, UNKNOWN]))
        arguments = {
            OperationType.WRITE: (draw(value),),
            OperationType.COMPARE_AND_SET: (draw(value), draw(value)),
        }.get(op_type, ())
        output = draw(st.sampled_from([(), (0,), (1,), (2,)])) if op_type is OperationType.READ else ()
        until = invoked + draw(st.integers(1, 8)) - 0.5
        operations.append(Operation(number, number, EAST, op_type, "r", arguments, output, invoked, until, result))
    return operations


def is_linearizable(operations, required=None, value=None):
    """Try every order of the `required` operations (default: all acknowledged) with every subset of other writes."""
    mandatory = [op for op in operations if op.result is OK] if required is None else required
    optional = [op for op in operations if op not in mandatory and op.op_type is not OperationType.READ]
    subsets = chain.from_iterable(combinations(optional, size) for size in range(len(optional) + 1))
    return any(_holds(order, value) for chosen in subsets for order in permutations([*mandatory, *chosen]))


def _holds(order, value):
    for index, operation in enumerate(order):
        if any(later.result is OK and later.completed < operation.invoked for later in order[index + 1 :]):
            return False
        if observed_value(operation) not in ((), (value,)):
            return False
        value = operation.value[-1] if operation.value else value
    return True


@given(register_histories())
@settings(max_examples=150, deadline=None)
def test_linearizability_matches_brute_force(operations):
    assert (first_nonlinearizable(operations) is None) == is_linearizable(operations)


@given(register_histories())
@FEW_EXAMPLES
def test_counterexample_is_not_linearizable(operations):
    for anomaly in check_register("r", operations, ()):
        counterexample = [operation for operation in operations if operation.number in anomaly.operations]
        assert not is_linearizable(operations, counterexample)


class TestSeededAnomalies:
    """One anomaly in an otherwise valid history."""

    @given(correct_histories(op_types=(OperationType.APPEND, OperationType.READ_LEDGER)), st.data())
    @FEW_EXAMPLES
    def test_lost_append(self, history, data):
        operations, finals = history
        acknowledged = [o.value[0] for o in operations if o.op_type is OperationType.APPEND and o.result is OK]
        assume(acknowledged)
        lost = data.draw(st.sampled_from(acknowledged))
        finals = [
            replace(final, output=tuple(element for element in final.output if element != lost)) for final in finals
        ]
        assert AnomalyKind.LOST_WRITE in {anomaly.kind for anomaly in check_history(operations, finals)}

    @given(correct_histories(op_types=(OperationType.APPEND, OperationType.READ_LEDGER)), st.data())
    @FEW_EXAMPLES
    def test_aborted_read(self, history, data):
        operations, finals = history
        appends = [o for o in operations if o.op_type is OperationType.APPEND and o.result is not FAILED]
        present = [o for o in appends if o.value[0] in finals[0].output]
        assume(present)
        chosen = data.draw(st.sampled_from(present))
        operations = [replace(o, result=FAILED) if o is chosen else o for o in operations]
        assert AnomalyKind.ABORTED_READ in {anomaly.kind for anomaly in check_history(operations, finals)}

    @given(correct_histories(op_types=(OperationType.APPEND, OperationType.READ_LEDGER)), st.data())
    @FEW_EXAMPLES
    def test_duplicate_element(self, history, data):
        operations, finals = history
        index = data.draw(
            st.sampled_from(
                [n for n, f in enumerate(finals) if f.op_type is OperationType.READ_LEDGER and f.output] or [None]
            )
        )
        assume(index is not None)
        finals[index] = replace(finals[index], output=finals[index].output + finals[index].output[:1])
        assert AnomalyKind.DUPLICATE in {anomaly.kind for anomaly in check_history(operations, finals)}

    @given(
        correct_histories(op_types=(OperationType.READ, OperationType.WRITE, OperationType.COMPARE_AND_SET), size=12),
        st.data(),
    )
    @FEW_EXAMPLES
    def test_unexpected_register_value(self, history, data):
        operations, finals = history
        reads = [o for o in operations if o.op_type is OperationType.READ and o.result is OK]
        assume(reads)
        chosen = data.draw(st.sampled_from(reads))
        operations = [replace(o, output=(99,)) if o is chosen else o for o in operations]
        assert [anomaly.kind for anomaly in check_history(operations, finals)] == [AnomalyKind.UNEXPECTED_VALUE]
