"""The lab: multi-region Kubernetes clusters whose nodes are namespaces on one Linux host."""
