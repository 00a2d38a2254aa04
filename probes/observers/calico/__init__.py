"""Observers for Calico: IPAM, BGP configuration, BIRD state, Felix IP sets, component health and federation."""
