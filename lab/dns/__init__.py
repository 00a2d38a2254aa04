"""Cluster DNS for the lab: CoreDNS if it is available, else PowerDNS Recursor configured from the Corefile."""
