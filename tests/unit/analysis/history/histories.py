"""Build histories by hand, or generate them from a linearizable model."""

from dataclasses import replace

from hypothesis import strategies as st

from meshproof.analysis.history.anomaly import AnomalyKind
from meshproof.analysis.history.check import check_history
from meshproof.model.facts.operation import Operation, OperationResult, OperationType

OK, FAILED, UNKNOWN = OperationResult.OK, OperationResult.FAILED, OperationResult.UNKNOWN
EAST, WEST, SOUTH = "us-east-1", "us-west-1", "us-east-2"


class HistoryBuilder:
    """Builds a history of sequential one-second operations, unless times are given."""

    def __init__(self, key: str = "k") -> None:
        self.key, self.operations = key, []

    def __call__(self, op_type, value=(), output=(), result=OK, at=None, until=None, **fields) -> Operation:
        number = len(self.operations)
        at = float(number * 2) if at is None else at
        until = at + 1 if until is None else until
        fields = {"client": number, "region": EAST} | fields
        operation = Operation(
            number=number,
            op_type=op_type,
            key=self.key,
            value=value,
            output=output,
            invoked=at,
            completed=until,
            result=result,
            **fields,
        )
        self.operations.append(operation)
        return operation


def kinds(operations, finals=()):
    return [anomaly.kind for anomaly in check_history(operations, finals)]


def definite_anomalies(anomalies):
    return [anomaly for anomaly in anomalies if anomaly.kind is not AnomalyKind.UNDECIDED]


class SequentialModel:
    """A sequential model of both workloads."""

    def __init__(self) -> None:
        self.ledger: list[int] = []
        self.registers: dict[str, int] = {}

    def do(self, operation: Operation) -> tuple[bool, tuple[int, ...]]:
        """Apply an operation and return (precondition held, output)."""
        match operation.op_type, operation.value:
            case OperationType.APPEND, (entry,):
                self.ledger.append(entry)
            case OperationType.READ_LEDGER, _:
                return True, tuple(self.ledger)
            case OperationType.WRITE, (value,):
                self.registers[operation.key] = value
            case OperationType.READ, _:
                return True, (self.registers[operation.key],) if operation.key in self.registers else ()
            case OperationType.COMPARE_AND_SET, (old, new):
                if self.registers.get(operation.key) != old:
                    return False, ()
                self.registers[operation.key] = new
        return True, ()


KEYS = {
    OperationType.APPEND: ["ledger"],
    OperationType.READ_LEDGER: ["ledger"],
    OperationType.READ: ["r1", "r2"],
    OperationType.WRITE: ["r1", "r2"],
    OperationType.COMPARE_AND_SET: ["r1", "r2"],
}


def _values(op_type: OperationType, number: int) -> st.SearchStrategy[tuple[int, ...]]:
    small = st.integers(0, 3)
    return {
        OperationType.APPEND: st.just((number,)),
        OperationType.WRITE: st.tuples(small),
        OperationType.COMPARE_AND_SET: st.tuples(small, small),
    }.get(op_type, st.just(()))


@st.composite
def correct_histories(draw, op_types=tuple(OperationType), size=24, late=True):
    """Generate valid (operations, final reads).

    Args:
        draw: supplied by Hypothesis.
        op_types: the operation types to generate.
        size: the maximum number of operations.
        late: whether indeterminate writes may commit after their timeout, even during the final reads.
    """
    clock = [0.0] * 3
    client = list(range(3))
    effects: list[tuple[float, int]] = []
    operations: list[Operation] = []
    failed: list[Operation | None] = [None] * 3
    for number in range(draw(st.integers(1, size))):
        slot = draw(st.integers(0, 2))
        retried = failed[slot] if draw(st.booleans()) else None
        op_type = retried.op_type if retried else draw(st.sampled_from(op_types))
        invoked = clock[slot] + draw(st.integers(0, 3))
        completed = invoked + draw(st.integers(0, 6)) + 0.5
        result = draw(st.sampled_from([OK, OK, OK, UNKNOWN, FAILED]))
        share = draw(st.integers(0, 4)) / 4
        effective = result is OK or (result is UNKNOWN and draw(st.booleans()))
        delay = draw(st.sampled_from([0, 0, 5, 50])) if result is UNKNOWN and late else 0
        if effective:
            effects.append((invoked + share * (completed - invoked) + delay, number))
        operations.append(
            Operation(
                number,
                client[slot],
                (EAST, WEST, SOUTH)[slot],
                op_type,
                draw(st.sampled_from(KEYS[op_type])),
                draw(_values(op_type, number)),
                (),
                invoked,
                completed,
                result,
            )
        )
        if retried:
            first = retried.number if retried.retry_of is None else retried.retry_of
            operations[-1] = replace(
                operations[-1], key=retried.key, value=retried.value, retry_of=first, attempt=retried.attempt + 1
            )
        failed[slot] = operations[-1] if result is FAILED else None
        clock[slot] = completed + 0.25
        if result is UNKNOWN:
            client[slot] += 3
    end = max(clock)
    reads = [
        (OperationType.READ_LEDGER, "ledger"),
        (OperationType.READ, "r1"),
        (OperationType.READ, "r2"),
    ]
    finals = []
    for region in (EAST, WEST, SOUTH) * draw(st.integers(1, 2)):
        for op_type, key in reads:
            number = len(operations) + len(finals)
            effects.append((end + 1 + len(finals), number))
            finals.append(
                Operation(
                    number,
                    1000 + number,
                    region,
                    op_type,
                    key,
                    (),
                    (),
                    end + 1 + len(finals) - 0.25,
                    end + 1 + len(finals) + 0.25,
                    OK,
                )
            )
    history = [*operations, *finals]
    model = SequentialModel()
    for _, number in sorted(effects):
        applied, output = model.do(history[number])
        operation = history[number]
        if operation.result is OK:
            history[number] = replace(operation, output=output) if applied else replace(operation, result=FAILED)
    return history[: len(operations)], history[len(operations) :]
