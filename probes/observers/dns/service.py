"""Constants for probing a cluster's DNS Service."""

DNS_PORT = 53
