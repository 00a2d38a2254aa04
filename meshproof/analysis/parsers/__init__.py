"""Parsers for the output and configuration of BIRD, Cilium and CoreDNS."""
