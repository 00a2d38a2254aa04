"""Define the schema and SQL of the ledger, bank, register and counter workloads for both engines.

The ledger allows duplicates so that an operation applied twice is detectable. A single statement is atomic at any
isolation level; multi-statement operations use SERIALIZABLE.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, TypeAlias

from analysis.history.operation import BANK_ACCOUNTS, BANK_BALANCE, Act

DATABASE = "meshproof"

ADMINISTRATION = "postgres"
"""Exists by default in both engines."""

TABLES = (
    "CREATE TABLE ledger (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), name text NOT NULL, entry bigint NOT NULL)",
    "CREATE TABLE bank (name text, account int, balance bigint NOT NULL, PRIMARY KEY (name, account))",
    "CREATE TABLE register (name text PRIMARY KEY, value bigint NOT NULL)",
    "CREATE TABLE counter (name text PRIMARY KEY, value bigint NOT NULL)",
)

OPEN_ACCOUNT = "INSERT INTO bank VALUES (%s, %s, %s)"

BEGIN, COMMIT, ROLLBACK = "BEGIN ISOLATION LEVEL SERIALIZABLE", "COMMIT", "ROLLBACK"

INSUFFICIENT, MISMATCH = "insufficient", "mismatch"
"""Reasons for which an operation has no effect without an SQL error."""

Values: TypeAlias = tuple[int | str, ...]
Rows: TypeAlias = list[tuple[Any, ...]]


@dataclass(frozen=True)
class Statement:
    """A parameterized statement. If `no_rows_error` is set and no row is affected, the operation fails with it."""

    text: str
    values: Values
    unless_touched: str = ""


def all_values(rows: Rows) -> tuple[int, ...]:
    """Return the first column as integers."""
    return tuple(int(row[0]) for row in rows)


def nothing(_rows: Rows) -> tuple[int, ...]:
    """Return the empty result of a write."""
    return ()


@dataclass(frozen=True)
class Script:
    """The statements of one transaction. `decode` converts the rows of the last one to the operation's result."""

    statements: tuple[Statement, ...]
    answer: Callable[[Rows], tuple[int, ...]] = nothing


def script(act: Act, key: str, value: tuple[int, ...]) -> Script:
    """Return the SQL of an operation on the ledger, bank, register or counter `key`, with the arguments `value`."""
    if act in _READS:
        return Script((Statement(_READS[act], (key,)),), all_values)
    return _WRITES[act](key, value)


_READS: Mapping[Act, str] = {
    Act.READ_LEDGER: "SELECT entry FROM ledger WHERE name = %s ORDER BY entry",
    Act.READ_BANK: "SELECT balance FROM bank WHERE name = %s ORDER BY account",
    Act.READ: "SELECT value FROM register WHERE name = %s",
    Act.READ_COUNTER: "SELECT value FROM counter WHERE name = %s",
}


def _append(key: str, value: tuple[int, ...]) -> Script:
    return Script((Statement("INSERT INTO ledger (name, entry) VALUES (%s, %s)", (key, *value)),))


def _transfer(key: str, value: tuple[int, ...]) -> Script:
    source, target, amount = value
    debit = "UPDATE bank SET balance = balance - %s WHERE name = %s AND account = %s AND balance >= %s"
    credit = "UPDATE bank SET balance = balance + %s WHERE name = %s AND account = %s"
    return Script(
        (
            Statement(debit, (amount, key, source, amount), unless_touched=INSUFFICIENT),
            Statement(credit, (amount, key, target), unless_touched=MISMATCH),
        )
    )


def _write(key: str, value: tuple[int, ...]) -> Script:
    text = "INSERT INTO register VALUES (%s, %s) ON CONFLICT (name) DO UPDATE SET value = excluded.value"
    return Script((Statement(text, (key, *value)),))


def _compare_and_set(key: str, value: tuple[int, ...]) -> Script:
    old, new = value
    text = "UPDATE register SET value = %s WHERE name = %s AND value = %s"
    return Script((Statement(text, (new, key, old), unless_touched=MISMATCH),))


def _increment(key: str, _value: tuple[int, ...]) -> Script:
    text = (
        "INSERT INTO counter VALUES (%s, 1) ON CONFLICT (name) DO UPDATE SET value = counter.value + 1 RETURNING value"
    )
    return Script((Statement(text, (key,)),), all_values)


_WRITES: Mapping[Act, Callable[[str, tuple[int, ...]], Script]] = {
    Act.APPEND: _append,
    Act.TRANSFER: _transfer,
    Act.WRITE: _write,
    Act.COMPARE_AND_SET: _compare_and_set,
    Act.INCREMENT: _increment,
}


def openings(keys: Iterable[str]) -> Iterator[Statement]:
    """Yield the statements that create the accounts of each bank among the keys ("bank", "bank-2")."""
    for key in keys:
        if key.startswith("bank"):
            yield from (Statement(OPEN_ACCOUNT, (key, account, BANK_BALANCE)) for account in range(BANK_ACCOUNTS))
