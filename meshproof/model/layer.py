"""The layers of the stack, by which root cause analysis orders violations."""

from enum import Enum


class Layer(str, Enum):
    """The layers that traffic between two pods depends on, lowest first. Nothing depends on `HYGIENE`."""

    AVAILABILITY = "availability"
    ADDRESSING = "addressing"
    UNDERLAY = "underlay"
    CONTROL = "control"
    SESSION = "session"
    RIB = "rib"
    FIB = "fib"
    ENCAPSULATION = "encapsulation"
    MTU = "mtu"
    NAT = "nat"
    POLICY = "policy"
    DNS = "dns"
    TLS = "tls"
    SQL = "sql"
    SERVICE = "service"
    HYGIENE = "hygiene"

    @property
    def label(self) -> str:
        """The layer's name for a report, followed by an explanation in parentheses if it needs one."""
        return self.value + (f" ({_SCOPES[self]})" if self in _SCOPES else "")


_SCOPES = {
    Layer.AVAILABILITY: "a region, node or workload is down",
    Layer.UNDERLAY: "the network between the nodes",
    Layer.CONTROL: "the CNI's components, settings and credentials",
    Layer.SESSION: "BGP sessions and datastore connections",
    Layer.RIB: "routes and other state that the clusters exchange",
    Layer.FIB: "the forwarding tables of the nodes",
    Layer.NAT: "translation of the pods' source addresses",
    Layer.HYGIENE: "no effect on other layers",
}
