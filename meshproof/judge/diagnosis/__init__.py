"""Root cause analysis across the verdicts of one run."""
