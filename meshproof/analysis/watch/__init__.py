"""Evaluate what `meshproof watch` observed."""
