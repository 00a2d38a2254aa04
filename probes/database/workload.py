"""Define the schema and SQL of the ledger, bank, register and counter workloads for both engines.

The ledger allows duplicates so that an operation applied twice is detectable. A single statement is atomic at any
isolation level; multi-statement operations use SERIALIZABLE.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, TypeAlias

from meshproof.model.facts.operation import BANK_ACCOUNTS, BANK_BALANCE, INSUFFICIENT, MISMATCH, OperationType

ADMIN_DATABASE = "postgres"
"""Exists by default in both engines."""

TABLES = (
    "CREATE TABLE ledger (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), name text NOT NULL, entry bigint NOT NULL)",
    "CREATE TABLE bank (name text, account int, balance bigint NOT NULL, PRIMARY KEY (name, account))",
    "CREATE TABLE register (name text PRIMARY KEY, value bigint NOT NULL)",
    "CREATE TABLE counter (name text PRIMARY KEY, value bigint NOT NULL)",
)

OPEN_ACCOUNT = "INSERT INTO bank VALUES (%s, %s, %s)"

BEGIN, COMMIT, ROLLBACK = "BEGIN ISOLATION LEVEL SERIALIZABLE", "COMMIT", "ROLLBACK"

Values: TypeAlias = tuple[int | str, ...]
Rows: TypeAlias = list[tuple[Any, ...]]


@dataclass(frozen=True)
class Statement:
    """A parameterized statement. If `no_rows_error` is set and no row is affected, the operation fails with it."""

    text: str
    values: Values
    no_rows_error: str = ""


def first_column(rows: Rows) -> tuple[int, ...]:
    """Return the first column as integers."""
    return tuple(int(row[0]) for row in rows)


def no_values(_rows: Rows) -> tuple[int, ...]:
    """Return the empty result of a write."""
    return ()


@dataclass(frozen=True)
class SqlScript:
    """The statements of one transaction. `decode` converts the rows of the last one to the operation's result."""

    statements: tuple[Statement, ...]
    decode: Callable[[Rows], tuple[int, ...]] = no_values


def build_script(act: OperationType, key: str, value: tuple[int, ...]) -> SqlScript:
    """Return the SQL of an operation on the ledger, bank, register or counter `key`, with the arguments `value`."""
    if act in _READS:
        return SqlScript((Statement(_READS[act], (key,)),), first_column)
    return _WRITES[act](key, value)


_READS: Mapping[OperationType, str] = {
    OperationType.READ_LEDGER: "SELECT entry FROM ledger WHERE name = %s ORDER BY entry",
    OperationType.READ_BANK: "SELECT balance FROM bank WHERE name = %s ORDER BY account",
    OperationType.READ: "SELECT value FROM register WHERE name = %s",
    OperationType.READ_COUNTER: "SELECT value FROM counter WHERE name = %s",
}


def _append(key: str, value: tuple[int, ...]) -> SqlScript:
    return SqlScript((Statement("INSERT INTO ledger (name, entry) VALUES (%s, %s)", (key, *value)),))


def _transfer(key: str, value: tuple[int, ...]) -> SqlScript:
    source, target, amount = value
    debit = "UPDATE bank SET balance = balance - %s WHERE name = %s AND account = %s AND balance >= %s"
    credit = "UPDATE bank SET balance = balance + %s WHERE name = %s AND account = %s"
    return SqlScript(
        (
            Statement(debit, (amount, key, source, amount), no_rows_error=INSUFFICIENT),
            Statement(credit, (amount, key, target), no_rows_error=MISMATCH),
        )
    )


def _write(key: str, value: tuple[int, ...]) -> SqlScript:
    text = "INSERT INTO register VALUES (%s, %s) ON CONFLICT (name) DO UPDATE SET value = excluded.value"
    return SqlScript((Statement(text, (key, *value)),))


def _compare_and_set(key: str, value: tuple[int, ...]) -> SqlScript:
    old, new = value
    text = "UPDATE register SET value = %s WHERE name = %s AND value = %s"
    return SqlScript((Statement(text, (new, key, old), no_rows_error=MISMATCH),))


def _increment(key: str, _value: tuple[int, ...]) -> SqlScript:
    text = (
        "INSERT INTO counter VALUES (%s, 1) ON CONFLICT (name) DO UPDATE SET value = counter.value + 1 RETURNING value"
    )
    return SqlScript((Statement(text, (key,)),), first_column)


_WRITES: Mapping[OperationType, Callable[[str, tuple[int, ...]], SqlScript]] = {
    OperationType.APPEND: _append,
    OperationType.TRANSFER: _transfer,
    OperationType.WRITE: _write,
    OperationType.COMPARE_AND_SET: _compare_and_set,
    OperationType.INCREMENT: _increment,
}


def seed_statements(keys: Iterable[str]) -> Iterator[Statement]:
    """Yield the statements that create the accounts of each bank among the keys ("bank", "bank-2")."""
    for key in keys:
        if key.startswith("bank"):
            yield from (Statement(OPEN_ACCOUNT, (key, account, BANK_BALANCE)) for account in range(BANK_ACCOUNTS))
