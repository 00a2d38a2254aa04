"""Fact gathering: from a live environment or a recording, once per run."""
