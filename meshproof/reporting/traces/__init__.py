"""Report traced flows."""
