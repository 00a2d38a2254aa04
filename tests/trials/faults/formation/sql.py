"""Database faults injected through SQL: clock offset, and rejected, missing or duplicated writes."""

from meshproof.lab.topology import LabTopology
from tests.trials.faults.expectations import SQL_WRITES
from tests.trials.faults.model import Fault
from tests.trials.faults.steps.database import RELOAD, RunSql, database_fault
from tests.trials.faults.steps.database_client import query_returns


def faults(lab: LabTopology) -> tuple[Fault, ...]:
    """Return the SQL faults, which are the same for every lab."""
    return (_clock_ahead(), _writes_refused(), _rows_queued(), _writes_repeated())


def _clock_ahead() -> Fault:
    """Return a fault that makes `clock_timestamp()` 1 s fast on the primary; the lab cannot set the host's clock."""
    user, schema = "root", "planted"
    offset = "CASE WHEN pg_is_in_recovery() THEN interval '0' ELSE interval '1 second' END"
    return database_fault(
        "database-clock-ahead",
        "the primary's clock is ahead by a second",
        "DB-FORM-022",
        RunSql(
            "",
            (
                f"CREATE SCHEMA {schema}",
                f"CREATE FUNCTION {schema}.clock_timestamp() RETURNS timestamptz LANGUAGE sql "
                f"AS 'SELECT pg_catalog.clock_timestamp() + {offset.replace(chr(39), chr(39) * 2)}'",
                f"ALTER ROLE {user} IN DATABASE postgres SET search_path = {schema}, pg_catalog, public",
            ),
            (f"ALTER ROLE {user} IN DATABASE postgres RESET search_path", f"DROP SCHEMA {schema} CASCADE"),
        ),
        confirm=query_returns("SELECT clock_timestamp() > pg_catalog.clock_timestamp()", True),
    )


def _writes_refused() -> Fault:
    setting = "default_transaction_read_only"
    return database_fault(
        "database-writes-refused",
        "the database is read-only",
        "DB-FORM-011",
        RunSql("", (f"ALTER SYSTEM SET {setting} = on", RELOAD), (f"ALTER SYSTEM RESET {setting}", RELOAD)),
        confirm=query_returns(f"SHOW {setting}", "on"),
        follows=SQL_WRITES | {"DB-FORM-014"},  # it reads the commit settings in a read-write session
    )


def _rows_queued() -> Fault:
    """Return a fault that simulates stale reads with a trigger that discards inserts.

    Replication lag would have no effect, because the stand-in's primary serves all clients.
    """
    return _insert_trigger_fault(
        "database-rows-queued",
        "inserts are acknowledged but not visible to readers",
        "DB-FORM-011",
        "small_rows",  # written in one region and read in another
        "BEFORE INSERT",
        "RETURN NULL;",
    )


def _writes_repeated() -> Fault:
    """Return a fault that simulates unsafe retries with a trigger that inserts each row of `ledger` twice.

    A trigger is needed because the workload never retries, and TLS rules out a replaying proxy.
    """
    return _insert_trigger_fault(
        "database-writes-repeated",
        "a non-idempotent write is applied twice",
        "DB-SURV-005",
        "ledger",
        "AFTER INSERT",
        "INSERT INTO ledger (name, entry) VALUES (NEW.name, NEW.entry); RETURN NULL;",
    )


def _insert_trigger_fault(name: str, summary: str, requirement: str, table: str, timing: str, body: str) -> Fault:
    """Return a fault that attaches a PL/pgSQL row trigger to `table` when the test database creates that table.

    `timing` says when the row trigger fires, such as "BEFORE INSERT", and `body` is its code. The fault adds an event
    trigger to `template1`. The test database inherits this event trigger, which creates the row trigger.
    """
    return database_fault(
        name,
        summary,
        requirement,
        RunSql(
            "",
            (
                f"CREATE FUNCTION planted_row() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {body} END'",
                "CREATE FUNCTION planted_on_create() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN "
                f"IF to_regclass('{table}') IS NOT NULL THEN "
                f"CREATE OR REPLACE TRIGGER planted {timing} ON {table} "
                "FOR EACH ROW WHEN (pg_trigger_depth() = 0) EXECUTE FUNCTION planted_row(); END IF; END $$",
                "CREATE EVENT TRIGGER planted ON ddl_command_end WHEN TAG IN ('CREATE TABLE') "
                "EXECUTE FUNCTION planted_on_create()",
            ),
            ("DROP EVENT TRIGGER planted", "DROP FUNCTION planted_on_create, planted_row"),
            replicated=True,
            database="template1",
        ),
    )
