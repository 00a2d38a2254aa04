"""Simulate Cilium Cluster Mesh: agents, operator, CNI plugin, clustermesh-apiserver and `cilium-dbg`."""
