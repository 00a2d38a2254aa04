"""Evaluate failover, quorum and recovery of the database from recorded outages (DB-SURV)."""
