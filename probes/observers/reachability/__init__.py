"""Observers for NET-POD: the connectivity matrix, Services, egress, latency and throughput."""
