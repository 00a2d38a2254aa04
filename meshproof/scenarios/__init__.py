"""Disruptive experiments. Each changes the environment, observes the effect and restores it."""
