"""The history of an environment: a small record of each live run, which outlives the run's folder."""

from meshproof.reporting.history.night import Night
from meshproof.reporting.history.store import History, list_environments

__all__ = ["History", "Night", "list_environments"]
