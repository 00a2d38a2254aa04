"""Observers for NET-UNDR: node-to-node probes, exposed ports and sysctl settings."""
