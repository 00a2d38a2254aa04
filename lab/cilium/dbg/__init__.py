"""Simulate `cilium-dbg`: render agent state in the text and JSON formats of Cilium 1.19."""
