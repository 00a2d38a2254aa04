"""Trace a flow through the nodes at its ends."""
