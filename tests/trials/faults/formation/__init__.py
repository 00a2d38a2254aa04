"""Database formation faults (DB-FORM)."""
