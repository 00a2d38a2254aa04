"""Constants for probing a cluster's DNS Service."""

DNS_PORT = 53
IDENTIFYING_NAME = "kubernetes.default.svc.cluster.local"
"""Resolves in every cluster to an address in the local service CIDR."""
