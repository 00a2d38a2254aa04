"""Simulate Felix's policy engine: parse Calico and Kubernetes network policies and enforce them on each node."""
