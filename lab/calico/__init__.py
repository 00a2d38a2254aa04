"""Simulate Calico: confd, Felix, the CNI plugin, IPAM, Typha, kube-controllers and the Tigera operator."""
