"""Evaluate Calico, Kubernetes and Cilium network policies offline, and find rules that never match.

The lab's policy enforcement shares no code with this package, so a bug in one cannot mask a bug in the other.
"""
