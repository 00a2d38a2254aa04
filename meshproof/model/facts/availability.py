"""The types in which facts say what is down. They are defined below the verdicts, which use them too."""

from meshproof.model.availability import Down, Problem, State

__all__ = ["Down", "Problem", "State"]
