"""Addressing faults (NET-ADDR)."""
