"""Drift: the differences between two runs (docs/reference/drift.md)."""
