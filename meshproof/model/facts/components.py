"""Facts about CNI components and the datapath settings of nodes."""

from dataclasses import dataclass
from ipaddress import IPv4Network

from meshproof.model.facts.gap import Gap


@dataclass(frozen=True)
class Component:
    """The status of a CNI workload or agent in one cluster.

    Attributes:
        name: such as "calico-node" or "tigerastatus/calico".
        healthy: the self-reported health; None if the component reports none.
        desired: desired replicas; None if it is not a workload.
        ready: ready replicas.
        version: "v3.24.5" or "1.16.5"; empty if unknown.
        node: the node of a single agent; "" for a workload.
    """

    region: str
    name: str
    healthy: bool | None
    desired: int | None = None
    ready: int | None = None
    version: str = ""
    message: str = ""
    node: str = ""


@dataclass(frozen=True)
class Datapath:
    """The forwarding settings in effect on a node.

    Attributes:
        routing: "tunnel" or "native".
        encapsulation: "vxlan", "geneve", "ipip" or "none".
        port: the tunnel's UDP port, if any.
        vni: the VNI, if the interface has a fixed one.
        foreign_devices: interfaces of other CNI plugins, such as flannel.1.
        masquerades: whether the node applies SNAT to pod egress traffic; None if unknown.
        not_masqueraded: destination CIDRs that are exempt from SNAT.
    """

    region: str
    node: str
    routing: str
    encapsulation: str
    port: int | None = None
    vni: int | None = None
    foreign_devices: tuple[str, ...] = ()
    masquerades: bool | None = None
    not_masqueraded: tuple[IPv4Network, ...] = ()


@dataclass(frozen=True)
class Components:
    """The health, versions and datapath settings of the CNI in all clusters."""

    components: tuple[Component, ...]
    datapaths: tuple[Datapath, ...] = ()
    gaps: tuple[Gap, ...] = ()
