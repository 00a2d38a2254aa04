"""Observers for Cilium agents, custom resources and Cluster Mesh kvstores."""
