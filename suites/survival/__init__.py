"""Checks of database failover and recovery under injected outages (DB-SURV)."""
