"""Reversible changes that faults are composed of, and conditions that confirm their effect."""
