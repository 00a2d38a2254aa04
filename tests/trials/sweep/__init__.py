"""Fault injection into the suite's own API and exec requests (docs/internals/api-failure-sweep.md)."""
