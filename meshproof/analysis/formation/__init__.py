"""DB-FORM: what the checks share about database membership, scheduling and replica placement."""
