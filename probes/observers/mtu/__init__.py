"""Observers for NET-MTU: path MTU probes and packet captures."""
