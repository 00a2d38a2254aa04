"""A mesh that is too large for the lab: real API servers, CoreDNS and probe agents, behind one simulated kubelet.

Routing is native, and there is no CNI, policy or database. See docs/internals/scalability.md.
"""
