"""Pydantic models for the sections of the environment file."""
