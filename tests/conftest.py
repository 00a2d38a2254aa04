"""Hypothesis settings: no deadlines, and the same examples in every run.

Set HYPOTHESIS_PROFILE=search to generate new examples.
"""

import os

from hypothesis import HealthCheck, settings

pytest_plugins = ["pytester", "tests.programs", "tests.shared_lab"]
collect_ignore = ["clouds"]  # make test-clouds

settings.register_profile(
    "deterministic", deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize=True
)
settings.register_profile("search", settings.get_profile("deterministic"), derandomize=False, max_examples=2000)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "deterministic"))


def pytest_configure(config):
    config.addinivalue_line("markers", "slow: a long lab test, which `make test-slow` runs and `make test` omits")
