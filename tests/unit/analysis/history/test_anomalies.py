"""Minimal histories for each anomaly, and similar histories that are valid."""

import pytest

from meshproof.analysis.history.anomaly import AnomalyKind
from meshproof.analysis.history.check import check_history
from meshproof.model.facts.operation import OperationType
from tests.unit.analysis.history.histories import EAST, FAILED, OK, UNKNOWN, WEST, HistoryBuilder, kinds

APPEND, READ_LEDGER = OperationType.APPEND, OperationType.READ_LEDGER
READ, WRITE, CAS = OperationType.READ, OperationType.WRITE, OperationType.COMPARE_AND_SET


def anomaly_kinds(script, finals=1):
    """Return the anomaly kinds, treating the last `finals` operations as final reads."""
    return kinds(script.operations[:-finals], script.operations[-finals:])


class TestLedger:
    def appended(self, *results):
        history = HistoryBuilder("ledger")
        for entry, result in enumerate(results):
            history(APPEND, (entry,), result=result)
        return history

    @pytest.mark.parametrize(
        ("results", "last", "expected"),
        [
            ([OK, OK], (0, 1), []),
            ([OK, OK], (1,), [AnomalyKind.LOST_WRITE]),
            ([OK, UNKNOWN], (0,), []),
            ([OK, UNKNOWN], (0, 1), []),
            ([OK, FAILED], (0,), []),
            ([OK, FAILED], (0, 1), [AnomalyKind.ABORTED_READ]),
            ([OK], (0, 7), [AnomalyKind.UNEXPECTED_VALUE]),
            ([OK, OK], (0, 1, 1), [AnomalyKind.DUPLICATE]),
        ],
    )
    def test_final_read(self, results, last, expected):
        history = self.appended(*results)
        history(READ_LEDGER, output=last)
        assert anomaly_kinds(history) == expected

    def test_anomaly_is_found_without_a_final_read(self):
        history = self.appended(OK)
        history(READ_LEDGER, output=(0, 7))
        found = [anomaly.kind for anomaly in check_history(history.operations, [])]
        assert found == [AnomalyKind.UNDECIDED, AnomalyKind.UNEXPECTED_VALUE]

    def test_lost_write_explanation(self):
        history = self.appended(OK, OK)
        history(READ_LEDGER, output=(0,), region=WEST)
        (anomaly,) = check_history(history.operations[:-1], history.operations[-1:])
        assert anomaly.operations == (1, 2)
        assert anomaly.times == (2.0, 5.0)
        assert anomaly.explanation == ("ledger: final read in us-west-1 omits 1 acknowledged element (operation 1)")

    def test_stale_read(self):
        history = self.appended(OK)
        history(READ_LEDGER, output=())
        history(READ_LEDGER, output=(0,))
        assert anomaly_kinds(history) == [AnomalyKind.STALE_READ]

    def test_allows_deliberately_stale_read(self):
        history = self.appended(OK)
        history(READ_LEDGER, output=(), stale=True)
        history(READ_LEDGER, output=(0,))
        assert anomaly_kinds(history) == []

    def test_concurrent_append_is_optional(self):
        history = HistoryBuilder()
        history(APPEND, (0,), at=0, until=10)
        history(READ_LEDGER, output=(), at=1, until=2)
        history(READ_LEDGER, output=(0,), at=3, until=4)
        history(READ_LEDGER, output=(0,), at=11)
        assert anomaly_kinds(history) == []

    def test_dirty_read(self):
        history = self.appended(OK, UNKNOWN)
        history(READ_LEDGER, output=(0, 1))
        history(READ_LEDGER, output=(0,))
        assert anomaly_kinds(history) == [AnomalyKind.DIRTY_READ]

    def test_read_before_append(self):
        history = HistoryBuilder()
        history(READ_LEDGER, output=(0,))
        history(APPEND, (0,))
        history(READ_LEDGER, output=(0,))
        assert anomaly_kinds(history) == [AnomalyKind.UNEXPECTED_VALUE]

    def test_retry_applied_twice(self):
        history = self.appended(UNKNOWN)
        history(APPEND, (0,), retry_of=0, attempt=2)
        history(READ_LEDGER, output=(0, 0))
        assert anomaly_kinds(history) == [AnomalyKind.APPLIED_TWICE]

    def test_retry_applied_once(self):
        history = self.appended(FAILED)
        history(APPEND, (0,), retry_of=0, attempt=2)
        history(READ_LEDGER, output=(0,))
        assert anomaly_kinds(history) == []

    def test_divergent_regions(self):
        history = self.appended(OK, UNKNOWN)
        history(READ_LEDGER, output=(0, 1), region=EAST)
        history(READ_LEDGER, output=(0,), region=WEST)
        assert set(anomaly_kinds(history, finals=2)) == {AnomalyKind.DIRTY_READ, AnomalyKind.DIVERGENT}

    def test_possible_late_commit_is_undecided(self):
        history = self.appended(OK, UNKNOWN)
        history(READ_LEDGER, output=(0,), region=EAST)
        history(READ_LEDGER, output=(0, 1), region=WEST)
        assert anomaly_kinds(history, finals=2) == [AnomalyKind.UNDECIDED]

    def test_second_round_confirms_divergence(self):
        history = self.appended(OK, UNKNOWN)
        for region, output in [(EAST, (0,)), (WEST, (0, 1)), (EAST, (0,)), (WEST, (0, 1))]:
            history(READ_LEDGER, output=output, region=region)
        assert set(anomaly_kinds(history, finals=4)) == {AnomalyKind.DIRTY_READ, AnomalyKind.DIVERGENT}

    def test_second_round_confirms_late_commit(self):
        history = self.appended(OK, UNKNOWN)
        for region, output in [(EAST, (0,)), (WEST, (0, 1)), (EAST, (0, 1)), (WEST, (0, 1))]:
            history(READ_LEDGER, output=output, region=region)
        assert anomaly_kinds(history, finals=4) == []

    def test_no_final_read(self):
        assert kinds(self.appended(OK).operations) == [AnomalyKind.UNDECIDED]
        assert kinds(self.appended(UNKNOWN).operations) == []


class TestRegister:
    def test_stale_read(self):
        history = HistoryBuilder("r")
        history(WRITE, (1,))
        history(WRITE, (2,), region=WEST)
        history(READ, output=(2,))
        history(READ, output=(1,))
        (anomaly,) = check_history(history.operations, ())
        assert anomaly.kind is AnomalyKind.STALE_READ
        assert 3 in anomaly.operations
        assert 0 not in anomaly.operations, "the counterexample is minimal"
        assert "operation 3 in us-east-1 read 1 (6.000-7.000 s)" in anomaly.explanation

    def test_allows_deliberately_stale_read(self):
        history = HistoryBuilder("r")
        history(WRITE, (1,))
        history(WRITE, (2,))
        history(READ, output=(1,), stale=True)
        assert kinds(history.operations) == []

    def test_concurrent_writes_allow_either_order(self):
        for output in (1, 2):
            history = HistoryBuilder("r")
            history(WRITE, (1,), at=0, until=5)
            history(WRITE, (2,), at=1, until=4)
            history(READ, output=(output,), at=6)
            assert kinds(history.operations) == []

    def test_reads_must_agree_on_write_order(self):
        history = HistoryBuilder("r")
        history(WRITE, (1,), at=0, until=5)
        history(WRITE, (2,), at=1, until=4)
        history(READ, output=(1,), at=6)
        history(READ, output=(2,), at=8)
        assert kinds(history.operations) == [AnomalyKind.STALE_READ]

    def test_lost_update(self):
        history = HistoryBuilder("r")
        history(WRITE, (1,))
        history(CAS, (1, 2))
        history(CAS, (1, 3))
        assert kinds(history.operations) == [AnomalyKind.LOST_UPDATE]

    def test_indeterminate_write_may_apply_late(self):
        history = HistoryBuilder("r")
        history(WRITE, (1,))
        history(WRITE, (2,), result=UNKNOWN)
        history(READ, output=(1,))
        history(READ, output=(2,))
        history(READ, output=(2,))
        assert kinds(history.operations) == []

    def test_indeterminate_write_applies_at_most_once(self):
        history = HistoryBuilder("r")
        history(WRITE, (2,), result=UNKNOWN)
        history(READ, output=(2,))
        history(WRITE, (1,))
        history(READ, output=(1,))
        history(READ, output=(2,))
        assert kinds(history.operations) == [AnomalyKind.STALE_READ]

    def test_indeterminate_write_cannot_precede_invocation(self):
        history = HistoryBuilder("r")
        history(READ, output=(2,))
        history(WRITE, (2,), result=UNKNOWN)
        assert kinds(history.operations) == [AnomalyKind.UNEXPECTED_VALUE]

    def test_aborted_read(self):
        history = HistoryBuilder("r")
        history(WRITE, (2,), result=FAILED)
        history(READ, output=(2,))
        assert kinds(history.operations) == [AnomalyKind.ABORTED_READ]

    def test_lost_write(self):
        history = HistoryBuilder("r")
        history(WRITE, (1,))
        history(WRITE, (2,))
        history(READ, output=(1,))
        assert anomaly_kinds(history) == [AnomalyKind.LOST_WRITE]

    def test_stale_read_of_initial_state(self):
        history = HistoryBuilder("r")
        history(READ, output=())
        history(WRITE, (1,))
        history(READ, output=())
        assert kinds(history.operations) == [AnomalyKind.STALE_READ]

    def test_keys_are_independent(self):
        first, second = HistoryBuilder("a"), HistoryBuilder("b")
        first(WRITE, (1,))
        second(WRITE, (2,))
        second(READ, output=(2,))
        assert kinds([*first.operations, *(o for o in second.operations if o.number)]) == [AnomalyKind.UNEXPECTED_VALUE]

    @pytest.mark.slow
    def test_search_limit(self):
        history = HistoryBuilder("r")
        for n in range(40):
            history(WRITE, (n,), at=0, until=100)
        for n in range(40):
            history(READ, output=(n,), at=0, until=101)
        assert kinds(history.operations) == [AnomalyKind.UNDECIDED]

    def test_prunes_unobserved_indeterminate_writes(self):
        history = HistoryBuilder("r")
        for n in range(300):
            history(WRITE, (n,), result=UNKNOWN if n % 2 else OK)
            history(READ, output=(n - n % 2,))
        assert kinds(history.operations) == []


def test_rejects_duplicate_operation_numbers():
    history = HistoryBuilder()
    history(APPEND, (0,))
    with pytest.raises(ValueError, match="different numbers"):
        check_history(history.operations * 2, ())
