"""Semantics of Calico network policy: tiers, ordered rules and selectors."""
