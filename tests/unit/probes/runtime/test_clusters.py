"""The clients of a fleet."""

import resource

from meshproof.probes.runtime.clusters import Clusters
from tests.fixtures.double import fleet_of


def test_open_file_limit_allows_a_stream_for_each_of_3000_pods():
    before = _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(1024, hard), hard))
    try:
        Clusters(fleet_of(), "run")
        assert resource.getrlimit(resource.RLIMIT_NOFILE)[0] >= min(4096, hard)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)
