"""An environment with one cluster, for what is taken away from it."""

from contextlib import contextmanager
from functools import partial

import pytest

from analysis.core.fleet import ClusterHandle, Fleet
from kube.cluster import Cluster
from lab.topology import aws_calico


@pytest.fixture
def fleet(tmp_path):
    """One cluster, with the journal in a folder that goes."""
    handles = (ClusterHandle("us-east-1", "config", "us-east-1"),)
    return Fleet(aws_calico("unit", regions=2).plan, "lab", handles, frozenset(), state_dir=str(tmp_path))


@pytest.fixture
def connect(monkeypatch):
    """Has a module of outages find a double where it connects to a cluster; gives the double back."""

    def connect(module, double):
        @contextmanager
        def connected(_handle, _error_type):
            yield double

        double.items = partial(Cluster.items, double)
        monkeypatch.setattr(module, "connected", connected)
        return double

    return connect
