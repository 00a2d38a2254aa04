"""Observers collect facts from the clusters, one fact family each, once per run. See `observer.observer`.

A failed request is recorded as a `Gap` with its error message, and the remaining facts are kept.
"""
