"""The steps by which a mesh is built, and the mark of a finding about one (docs/guides/building.md)."""

from dataclasses import dataclass
from enum import Enum


class SetupStep(str, Enum):
    """The steps of all supported designs, in the order in which to correct them. A design has only some."""

    CIDRS = "distinct CIDRs"
    PEERINGS = "peerings and their routes"
    BGP_FIREWALL = "firewall for BGP"
    AS_NUMBERS = "AS numbers"
    ROUTE_REFLECTORS = "route reflectors"
    BGP_PEERS = "remote BGPPeers"
    IP_POOLS = "IPPools for remote CIDRs"
    SERVICE_CIDRS = "advertised Service CIDRs"
    CLUSTER_IDS = "cluster names and ids"
    MESH_CA = "one CA for the mesh"
    MESH_API_SERVER = "mesh API server"
    MESH_FIREWALL = "firewall for the mesh API server"
    MESH_CONNECTIONS = "connections between the clusters"
    TUNNEL_FIREWALL = "firewall for the tunnel"
    POD_ROUTES = "routes for the pod CIDRs"
    POD_FIREWALL = "firewall for the pod CIDRs"
    DNS_FORWARDING = "DNS forwarding"
    CERTIFICATES = "database certificates"
    JOIN_LIST = "join list"
    CLUSTER_INIT = "cockroach init"
    POLICY = "network policy"

    @property
    def position(self) -> int:
        """The step's index, earliest first."""
        return list(SetupStep).index(self)

    @property
    def shares_identities(self) -> bool:
        """Whether the step sets up Cluster Mesh, which network policy needs to identify pods of other clusters."""
        return SetupStep.CLUSTER_IDS.position <= self.position <= SetupStep.MESH_CONNECTIONS.position


@dataclass(frozen=True)
class Correction:
    """The step of setting up the mesh that a finding shows to be missing or wrong.

    Attributes:
        is_inferred: the step follows from measurements, not from an object. Another violation can then explain it.
    """

    step: SetupStep
    is_inferred: bool = False
