"""DB-FORM: judges for database membership, scheduling and replica placement."""
