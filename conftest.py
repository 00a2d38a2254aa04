"""Load the pytest plugin that sets up the environment, gathers facts and writes the reports."""

pytest_plugins = ["meshproof.fixtures.plugin"]
