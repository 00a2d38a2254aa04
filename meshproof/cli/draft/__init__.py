"""Draft an environment file from running clusters (`meshproof init`), with GET requests only."""
