"""Benchmark the history checker on a valid history of one million operations.

Prints CPU time and peak memory as JSON. Run it as a separate process, so that the peak is its own.
"""

from __future__ import annotations

import json
import resource
import sys
import time
from pathlib import Path
from random import Random

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from analysis.history.bank import INITIAL_BALANCES
from analysis.history.check import check_history
from analysis.history.operation import Operation, OperationResult, OperationType

OPERATIONS = 1_000_000
REGIONS = ("east", "middle", "west")
_LEDGER_READS = 20
_REGISTERS = 8
_SEED = 7

Step = tuple[OperationType, str, tuple[int, ...], tuple[int, ...], OperationResult]
"""The kind, key, arguments, response and result of an operation."""


def generate_history(size: int = OPERATIONS) -> tuple[list[Operation], list[Operation]]:
    """Generate `size` operations, 80% of them appends to one ledger, and two final reads per key and region.

    Five operations overlap at any time, and each takes effect on invocation. One in a thousand is an append with an
    unknown result; half of those are not applied.
    """
    random = Random(_SEED)
    ledger: list[int] = []
    balances, registers = list(INITIAL_BALANCES), [0] * _REGISTERS

    def step(number: int) -> Step:
        if number % (size // _LEDGER_READS) == size // _LEDGER_READS - 1:
            return OperationType.READ_LEDGER, "ledger", (), tuple(ledger), OperationResult.OK
        if number % 10 < 8:
            unknown = number % 1000 == 500
            if not unknown or number % 2000 == 500:
                ledger.append(number)
            return (
                OperationType.APPEND,
                "ledger",
                (number,),
                (),
                OperationResult.UNKNOWN if unknown else OperationResult.OK,
            )
        index = random.randrange(_REGISTERS)
        if number % 10 == 8:
            if number % 20 == 8:
                registers[index] = number
                return OperationType.WRITE, f"register-{index}", (number,), (), OperationResult.OK
            return (
                OperationType.READ,
                f"register-{index}",
                (),
                (registers[index],) if registers[index] else (),
                OperationResult.OK,
            )
        if number % 20 == 9:
            return OperationType.READ_BANK, "bank", (), tuple(balances), OperationResult.OK
        source = max(range(len(balances)), key=balances.__getitem__)
        balances[source] -= 1
        balances[index] += 1
        return OperationType.TRANSFER, "bank", (source, index, 1), (), OperationResult.OK

    def build_operation(number: int, step: Step) -> Operation:
        kind, key, value, response, result = step
        client = number if result is OperationResult.UNKNOWN else -(number % 5) - 1
        started = number / 100
        return Operation(
            number, client, REGIONS[number % 3], kind, key, value, response, started, started + 0.05, result
        )

    operations = [build_operation(number, step(number)) for number in range(size)]
    final_state = [
        (OperationType.READ_LEDGER, "ledger", ledger),
        (OperationType.READ_BANK, "bank", balances),
        *((OperationType.READ, f"register-{index}", [value]) for index, value in enumerate(registers)),
    ]
    final_reads = [
        (kind, key, (), tuple(response), OperationResult.OK)
        for kind, key, response in final_state
        for _ in range(2 * len(REGIONS))
    ]
    return operations, [build_operation(size + number, read) for number, read in enumerate(final_reads)]


def main() -> None:
    """Check the history and print the measurements."""
    operations, final_reads = generate_history()
    started = time.process_time()
    anomalies = check_history(operations, final_reads)
    seconds = time.process_time() - started
    if anomalies:
        sys.exit(f"the checker reported an anomaly in a valid history: {anomalies[0]}")
    print(json.dumps({"history_s": seconds, "history_mb": resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024}))


if __name__ == "__main__":
    main()
