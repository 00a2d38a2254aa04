"""The write-ahead history file and its recovery after a crash."""

from datetime import timedelta
from threading import Thread

from meshproof.model.facts.operation import OperationResult, OperationType
from meshproof.probes.database.interface import OperationResponse
from meshproof.scenarios.survival.history import HistoryRecorder
from tests.unit.scenarios.survival.history_file import NO_COMPLETION, read_history

OK = OperationResponse(OperationResult.OK, (7,), node="cockroachdb-0.east")


def test_invocation_without_completion_is_indeterminate(tmp_path):
    path = tmp_path / "history.jsonl"
    history = HistoryRecorder(path)
    done = history.complete(history.invoke(1, "east", OperationType.READ, "register-1", lambda _: ()), OK)
    history.invoke(2, "west", OperationType.APPEND, "ledger", lambda number: (number,))
    first, second = read_history(path)  # not closed: its writer was killed
    assert first == done
    assert (second.value, second.result, second.message) == ((2,), OperationResult.UNKNOWN, NO_COMPLETION)
    assert second.invoked == second.completed


def test_ignores_truncated_line(tmp_path):
    path = tmp_path / "history.jsonl"
    history = HistoryRecorder(path)
    history.invoke(1, "east", OperationType.WRITE, "register-1", lambda number: (number,))
    with path.open("a", encoding="utf-8") as file:
        file.write('{"done":1,"at":12.')
    (only,) = read_history(path)
    assert only.result is OperationResult.UNKNOWN


def test_counts_are_minimum_over_regions_and_types(tmp_path):
    history = HistoryRecorder(tmp_path / "history.jsonl")
    for op_type in (OperationType.READ, OperationType.READ, OperationType.APPEND):
        history.complete(history.invoke(1, "east", op_type, "key", lambda _: ()), OK)
    assert history.min_acknowledged(["east"], 0.0) == 1
    assert history.min_acknowledged(["east", "west"], 0.0) == 0


def test_waits_for_a_completion(tmp_path):
    history = HistoryRecorder(tmp_path / "history.jsonl")
    sent = history.invoke(1, "east", OperationType.APPEND, "ledger", lambda number: (number,))
    Thread(target=history.complete, args=(sent, OK)).start()
    assert history.wait(lambda: bool(history.operations()), timedelta(seconds=5))
    assert not history.wait(lambda: False, timedelta(seconds=0.01))
