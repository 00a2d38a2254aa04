"""Faults of what the running database answers: its time, and its rows; each function makes one, for any lab."""

from __future__ import annotations

from lab.faults.expectations import SERVED
from lab.faults.model import Fault
from lab.faults.steps.database import RELOAD, Statements, database_fault
from lab.faults.steps.database_client import primary_region, rows_of, run_sql
from lab.topology import LabTopology


def faults(lab: LabTopology) -> tuple[Fault, ...]:
    """All of them."""
    return (clock_ahead(), writes_refused(), rows_queued(), writes_repeated())


def clock_ahead() -> Fault:
    """The primary tells a time that is a second ahead; the clock of a lab is that of its machine, and cannot be set."""
    user, schema = "root", "planted"
    ahead = "CASE WHEN pg_is_in_recovery() THEN interval '0' ELSE interval '1 second' END"
    return database_fault(
        "database-clock-ahead",
        "the primary's clock is ahead by a second",
        "DB-FORM-022",
        Statements(
            "",
            (
                f"CREATE SCHEMA {schema}",
                f"CREATE FUNCTION {schema}.clock_timestamp() RETURNS timestamptz LANGUAGE sql "
                f"AS 'SELECT pg_catalog.clock_timestamp() + {ahead.replace(chr(39), chr(39) * 2)}'",
                f"ALTER ROLE {user} IN DATABASE postgres SET search_path = {schema}, pg_catalog, public",
            ),
            (f"ALTER ROLE {user} IN DATABASE postgres RESET search_path", f"DROP SCHEMA {schema} CASCADE"),
        ),
        confirm=lambda control: (
            rows_of(
                run_sql(control, primary_region(control), "SELECT clock_timestamp() > pg_catalog.clock_timestamp()")
            )
            == [[True]]
        ),
    )


def writes_refused() -> Fault:
    """The primary takes no writes."""
    setting = "default_transaction_read_only"
    return database_fault(
        "database-writes-refused",
        "the database reads, and takes no writes",
        "DB-FORM-012",
        Statements("", (f"ALTER SYSTEM SET {setting} = on", RELOAD), (f"ALTER SYSTEM RESET {setting}", RELOAD)),
        confirm=lambda control: rows_of(run_sql(control, primary_region(control), f"SHOW {setting}")) == [["on"]],
        follows=frozenset({"DB-FORM-011"}) | SERVED,
    )


def rows_queued() -> Fault:
    """Rows are acknowledged and wait in a queue that nothing empties, so that no region reads them.

    All clients of the stand-in are served by its primary, so that a standby which lags is asked for no row. A trigger
    keeps them from everybody instead.
    """
    return _inserts_changed(
        "database-rows-queued",
        "rows are acknowledged before they are in their table, and wait in a queue",
        "DB-FORM-011",
        "small_rows",  # the table that verifiers write to in one region and read in another
        "BEFORE INSERT",
        "RETURN NULL;",
    )


def writes_repeated() -> Fault:
    """Each entry of a ledger is appended a second time, as by a client or a proxy that repeats what was applied.

    The workload's own clients repeat nothing, and come with TLS, which no proxy reads: a trigger does it for them.
    """
    return _inserts_changed(
        "database-writes-repeated",
        "a write that is not idempotent is sent again after it was applied",
        "DB-SURV-005",
        "ledger",
        "AFTER INSERT",
        "INSERT INTO ledger (name, entry) VALUES (NEW.name, NEW.entry); RETURN NULL;",
    )


def _inserts_changed(name: str, summary: str, requirement: str, table: str, moment: str, body: str) -> Fault:
    """A trigger on a table of the verifiers' database; it comes with every new one, out of that which it is copied of.

    Args:
        name: of the fault.
        summary: of the fault.
        requirement: that it breaks.
        table: whose rows it sees.
        moment: when it is called for a row that a client inserts.
        body: what it does then, in PL/pgSQL.
    """
    template = "template1"
    # Their database has what the template had when it was made: it is taken away, and they make it anew.
    anew = "DROP DATABASE IF EXISTS meshproof WITH (FORCE)"
    return database_fault(
        name,
        summary,
        requirement,
        Statements(
            "",
            (
                anew,
                f"CREATE FUNCTION planted_row() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {body} END'",
                "CREATE FUNCTION planted_entrance() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN "
                f"IF to_regclass('{table}') IS NOT NULL THEN "
                f"CREATE OR REPLACE TRIGGER planted {moment} ON {table} "
                "FOR EACH ROW WHEN (pg_trigger_depth() = 0) EXECUTE FUNCTION planted_row(); END IF; END $$",
                "CREATE EVENT TRIGGER planted ON ddl_command_end WHEN TAG IN ('CREATE TABLE') "
                "EXECUTE FUNCTION planted_entrance()",
            ),
            ("DROP EVENT TRIGGER planted", "DROP FUNCTION planted_entrance, planted_row", anew),
            replicated=True,
            database=template,
        ),
        confirm=lambda control: (
            rows_of(
                run_sql(
                    control,
                    primary_region(control),
                    "SELECT count(*) FROM pg_event_trigger WHERE evtname = 'planted'",
                    database=template,
                )
            )
            == [[1]]
        ),
    )
