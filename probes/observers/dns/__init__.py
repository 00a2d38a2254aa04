"""Observers for NET-DNS: the cluster DNS configuration and query results."""
