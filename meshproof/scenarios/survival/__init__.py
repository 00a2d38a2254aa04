"""Region outages under a SQL workload (DB-SURV)."""
