"""A fault's step: some packets of a node go through a process that gives them back later, or changed.

It does what many kernels cannot: few have a delay line (netem), and newer ones let no user namespace rewrite headers by
packet filter.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta

from lab.faults.model import Confirm, Control
from lab.faults.steps.node import begin, place
from lab.topology import LabNode, LabRegion

_DEVICE = "detour0"
_TABLE = 99
_RETURN, _LEAVE, _GO_ON = 10, 11, 12
"""Preferences of the rules: who comes back passes the rule that sends packets on their way."""


@dataclass(frozen=True)
class Detour:
    """Packets of a node that are read from a TUN device, and written back to it.

    The node forwards them once more then, so they have a hop less to live. Nobody else notices more than what is said
    here.

    Attributes:
        which: the packets, in the words of `ip rule`.
        delay: for how long they are kept.
        whole: they come back with the mark that forbids to fragment them.
    """

    node: LabNode
    which: str
    delay: timedelta = timedelta(0)
    whole: bool = False

    def apply(self, control: Control) -> str:
        """Start the relay, then lead the packets to it; what is remembered is the relay's pid."""
        there = place(self.node)
        pid = begin(control, there, _RELAY, _DEVICE, str(self.delay.total_seconds()), str(int(self.whole)))
        ready = f"until ip link set {_DEVICE} up mtu 9000 2> /dev/null; do kill -0 {pid} || exit; sleep 0.05; done"
        settings = f"/proc/sys/net/ipv4/conf/{_DEVICE}"
        control.run(
            there,
            [
                "sh",
                "-ec",
                f"{ready}; echo 1 > {settings}/accept_local; echo 0 > {settings}/rp_filter; "
                f"ip route add default dev {_DEVICE} src {self.node.address} table {_TABLE}; "
                f"ip rule add preference {_GO_ON} nop; "
                f"ip rule add preference {_RETURN} iif {_DEVICE} goto {_GO_ON}; "
                f"ip rule add preference {_LEAVE} {self.which} lookup {_TABLE}",
            ],
        )
        return pid

    def heal(self, control: Control, memory: str) -> None:
        """Lead the packets past the relay again, and end it."""
        rules = "; ".join(f"ip rule del preference {preference}" for preference in (_LEAVE, _RETURN, _GO_ON))
        control.run(place(self.node), ["sh", "-c", f"{rules}; kill {memory}; true"])


def tunnels_to(target: LabRegion, port: int) -> str:
    """What a node's tunnels send to the nodes of a region, as `Detour.which` takes it."""
    return f"to {target.plan.node_cidr} ipproto udp dport {port}"


def is_led_astray(node: LabNode) -> Confirm:
    """Packets of the node take the detour."""
    return lambda control: f"lookup {_TABLE}" in control.run(place(node), ["ip", "rule"]).out


_RELAY = """
import collections, fcntl, os, select, struct, sys, time
name, delay, whole = sys.argv[1], float(sys.argv[2]), sys.argv[3] == "1"
tun = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
fcntl.ioctl(tun, 0x400454CA, struct.pack("16sH", name.encode(), 0x1001))  # TUNSETIFF; IFF_TUN | IFF_NO_PI
def marked(packet):
    size = (packet[0] & 15) * 4
    header = bytearray(packet[:size])
    header[6] |= 0x40  # DF
    header[10:12] = b"\\0\\0"
    total = sum(struct.unpack("!%dH" % (size // 2), header))
    total = (total & 0xFFFF) + (total >> 16)
    header[10:12] = struct.pack("!H", ~(total + (total >> 16)) & 0xFFFF)
    return bytes(header) + packet[size:]
late = collections.deque()
while True:
    wait = max(0.0, late[0][0] - time.monotonic()) if late else None
    if select.select([tun], [], [], wait)[0]:
        packet = os.read(tun, 65536)
        late.append((time.monotonic() + delay, marked(packet) if whole else packet))
    while late and late[0][0] <= time.monotonic():
        try:
            os.write(tun, late.popleft()[1])
        except OSError:
            pass  # what the kernel does not take is lost, as on a wire
"""
"""Reads packets from a TUN device and writes each back to it when its time has come."""
