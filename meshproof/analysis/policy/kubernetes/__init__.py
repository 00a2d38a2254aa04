"""Semantics of the Kubernetes network policy APIs."""
