"""Kubernetes and Calico label selectors: parsing, matching and satisfiability."""
