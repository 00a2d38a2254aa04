"""Symbolic evaluation of AWS security groups and Azure network security groups."""
