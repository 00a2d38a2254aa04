"""How faults match the tunnel of a lab's CNI, and a TUN relay that delays packets or sets their DF bit.

Many kernels lack netem.
"""

from dataclasses import dataclass
from datetime import timedelta

from meshproof.lab.admin import LabAdmin, node_location
from meshproof.lab.calico import birdconfig
from meshproof.lab.cilium import datapath
from meshproof.lab.network.cloud import IPIP, UDP
from meshproof.lab.topology import CILIUM_PORT, LabNode, LabRegion, LabTopology
from meshproof.model.cni import Cni
from tests.trials.faults.steps.node import python, start_process, stop_process

_DEVICE = "relay0"
_TABLE = 99
_SKIP, _DIVERT, _RESUME = 10, 11, 12
"""Rule preferences. Reinjected packets skip the rule that diverts packets to the relay."""


@dataclass(frozen=True)
class Tunnel:
    """A tunnel device, with the IP protocol and, for VXLAN, the UDP port of its outer packets."""

    device: str
    protocol: int
    port: int | None = None

    @property
    def nft_match(self) -> str:
        """The nftables expression that matches this tunnel's encapsulated packets by their outer header."""
        return f"udp dport {self.port}" if self.port else f"ip protocol {self.protocol}"

    @property
    def selector(self) -> str:
        """The `ip rule` selector that matches this tunnel's encapsulated packets by their outer header."""
        return f"ipproto {self.protocol}" + (f" dport {self.port}" if self.port else "")

    def selector_to(self, target: LabRegion) -> str:
        """Return the `ip rule` selector that matches this tunnel's encapsulated packets to the nodes of `target`."""
        return f"to {target.plan.node_cidr} {self.selector}"


def tunnel_of(lab: LabTopology) -> Tunnel:
    """Return the tunnel of a Calico or Cilium lab."""
    if lab.cni is Cni.CALICO_BGP:
        return Tunnel(birdconfig.IPIP_DEVICE, IPIP)
    return Tunnel(datapath.TUNNEL_DEVICE, UDP, CILIUM_PORT)


@dataclass(frozen=True)
class TunRelay:
    """A fault step that relays some of a node's packets through a TUN device, to delay or alter them.

    The node forwards these packets one more time, which decrements their TTL.

    Attributes:
        selector: an `ip rule` selector for the packets to relay.
        delay: the added latency.
        jitter: the maximum of a further, random delay. It reorders packets.
        set_df: whether to set the Don't Fragment bit.
    """

    node: LabNode
    selector: str
    delay: timedelta = timedelta(0)
    set_df: bool = False
    jitter: timedelta = timedelta(0)

    def apply(self, admin: LabAdmin) -> str:
        """Start the relay, divert the packets to it, and return its PID."""
        location = node_location(self.node)
        delays = (str(delay.total_seconds()) for delay in (self.delay, self.jitter))
        pid = start_process(admin, location, python(_RELAY_SCRIPT, _DEVICE, *delays, str(int(self.set_df))))
        link = f"{_DEVICE} up mtu 9000 txqueuelen 20000"  # a burst must not be lost while the relay waits for a CPU
        ready = f"until ip link set {link} 2> /dev/null; do kill -0 {pid} || exit; sleep 0.05; done"
        settings = f"/proc/sys/net/ipv4/conf/{_DEVICE}"
        admin.run(
            location,
            [
                "sh",
                "-ec",
                f"{ready}; echo 1 > {settings}/accept_local; echo 0 > {settings}/rp_filter; "
                f"ip route add default dev {_DEVICE} src {self.node.address} table {_TABLE}; "
                f"ip rule add preference {_RESUME} nop; "
                f"ip rule add preference {_SKIP} iif {_DEVICE} goto {_RESUME}; "
                f"ip rule add preference {_DIVERT} {self.selector} lookup {_TABLE}",
            ],
        )
        return pid

    def heal(self, admin: LabAdmin, saved: str) -> None:
        """Remove the routing rules and stop the relay."""
        rules = "; ".join(f"ip rule del preference {preference}" for preference in (_DIVERT, _SKIP, _RESUME))
        admin.run(node_location(self.node), ["sh", "-c", f"{rules}; true"])
        stop_process(admin, saved)


_RELAY_SCRIPT = """
import bisect, fcntl, os, random, select, struct, sys, time
name, delay, jitter, set_df = sys.argv[1], float(sys.argv[2]), float(sys.argv[3]), sys.argv[4] == "1"
tun = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
fcntl.ioctl(tun, 0x400454CA, struct.pack("16sH", name.encode(), 0x1001))  # TUNSETIFF; IFF_TUN | IFF_NO_PI
def with_df(packet):
    size = (packet[0] & 15) * 4
    header = bytearray(packet[:size])
    header[6] |= 0x40  # DF
    header[10:12] = b"\\0\\0"
    total = sum(struct.unpack("!%dH" % (size // 2), header))
    total = (total & 0xFFFF) + (total >> 16)
    header[10:12] = struct.pack("!H", ~(total + (total >> 16)) & 0xFFFF)
    return bytes(header) + packet[size:]
queue = []
while True:
    wait = max(0.0, queue[0][0] - time.monotonic()) if queue else None
    if select.select([tun], [], [], wait)[0]:
        packet = os.read(tun, 65536)
        due = time.monotonic() + delay + random.uniform(0, jitter)
        bisect.insort(queue, (due, with_df(packet) if set_df else packet))
    while queue and queue[0][0] <= time.monotonic():
        try:
            os.write(tun, queue.pop(0)[1])
        except OSError:
            pass  # drop packets that the kernel rejects
"""
"""Reads packets from a TUN device and writes them back after the delay."""
