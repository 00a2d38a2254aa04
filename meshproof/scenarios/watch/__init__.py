"""Run the outage monitor and workload for hours, without injecting a fault."""
