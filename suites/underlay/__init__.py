"""Checks of the underlay: VPCs, security groups and nodes."""
