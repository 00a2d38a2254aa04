"""Lint network policy manifests offline and report findings with file and line."""
