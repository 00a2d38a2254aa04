"""Checks of cluster DNS and cross-cluster name resolution."""
