"""Underlay faults (NET-UNDR)."""
