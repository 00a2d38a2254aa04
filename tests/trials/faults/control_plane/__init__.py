"""Mesh control plane faults (MESH-CP)."""
