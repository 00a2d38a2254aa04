"""The connection maps are read through the agents' pods."""

from contextlib import closing

from meshproof.model.facts.quality import DataPlane
from meshproof.probes.observers.cilium.api import list_agents, query_agent
from meshproof.probes.observers.data_plane import read_data_planes
from meshproof.probes.observers.reachability.conntrack import AGENT_TIMEOUT, CILIUM_COMMANDS, cilium_tables
from meshproof.probes.runtime.clusters import Clusters


def test_the_data_plane_is_identified_and_its_map_is_read(fleet):
    with closing(Clusters(fleet, "conntrack")) as clusters:
        cluster = clusters.cluster(clusters.regions[0])
        agent = list_agents(cluster)[0]
        assert read_data_planes(cluster)[agent.node] is DataPlane.CILIUM
        outputs = query_agent(cluster, agent, CILIUM_COMMANDS, AGENT_TIMEOUT)
    (table,) = cilium_tables(agent.region, agent.node, outputs)
    assert 0 < table.entries < table.limit
