"""Observers for NET-POL: policy objects and their enforcement."""
