"""Data collection: the agent that runs in probe pods, its client, and the observers that produce facts."""
