"""Declared flows (NET-FLOW)."""
