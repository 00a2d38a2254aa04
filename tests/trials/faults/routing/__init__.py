"""Routing faults (NET-ROUTE)."""
