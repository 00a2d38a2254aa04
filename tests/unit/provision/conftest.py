"""Fixtures for outage tests."""

from contextlib import contextmanager

import pytest

from meshproof.model.fleet import Capability, ClusterHandle, Fleet
from tests.topologies import aws_calico


@pytest.fixture
def fleet(tmp_path):
    """Return a one-cluster fleet with its journal in a temporary directory."""
    handles = (ClusterHandle("us-east-1", "config", "us-east-1"),)
    return Fleet(
        aws_calico("unit", regions=2).plan, "lab", handles, frozenset({Capability.DISRUPTION}), state_dir=str(tmp_path)
    )


@pytest.fixture
def connect(monkeypatch):
    """Return a function that patches a module's `connected` to yield an API double, and returns the double."""

    def connect(module, double):
        @contextmanager
        def connected(_handle, _error_type):
            yield double

        double.items = lambda path, **query: double.get(path, **query)["items"]
        monkeypatch.setattr(module, "connected", connected)
        return double

    return connect
