"""Parse and validate the environment file, the YAML description of the clusters to verify."""
