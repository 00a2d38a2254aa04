"""The lab: multi-region Kubernetes clusters simulated in network namespaces on one Linux host."""
