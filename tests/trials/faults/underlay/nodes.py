"""Node-level underlay faults (NET-UNDR): node-to-node paths, filtered ports, sysctls and clock offset."""

from base64 import b64encode
from collections.abc import Iterator

from meshproof.lab.admin import in_node, node_location
from meshproof.lab.kubeadm import images
from meshproof.lab.topology import ADMIN_ADDRESS, API_SERVER_PORT, AWS, LabNode, LabTopology
from meshproof.model.layer import Layer
from tests.trials.faults.expectations import MESH_PATHS, UNDERLAY_DOWN, ids
from tests.trials.faults.model import Fault, RunCommand
from tests.trials.faults.steps.cloud import drop_in_vpc
from tests.trials.faults.steps.node import SYN, command_succeeds, drop_on_node, pings, run_in_node
from tests.trials.faults.steps.tunnel import tunnel_of

_SYSCTL_FILE = "/etc/sysctl.d/99-kubernetes.conf"
_SECONDS_AHEAD = 30
_CLOCK_OFFSET_WRAPPER = f"""\
#!/bin/sh
# python3 -I -S -c PROGRAM ARGUMENTS, as probes are started
program="$4"; shift 4
exec /usr/bin/python3 -I -S -c "import time; now = time.time; time.time = lambda: now() + {_SECONDS_AHEAD}
$program" "$@"
"""


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield faults in the node network and the nodes: blocked traffic, no IP forwarding after a reboot, clock skew."""
    first, second, third = lab.regions
    control_plane, a, b, c = first.nodes[0], first.nodes[-1], second.nodes[-1], third.nodes[-1]
    yield Fault(
        name="node-pair-cut-on-the-underlay",
        summary=f"the VPC of {first.name} drops all traffic between {a.name} and {b.name}",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-006",
        steps=(drop_in_vpc(first, _between(a, b), _between(b, a)),),
        confirm=pings(a, b.address, succeeds=False),
        follows=UNDERLAY_DOWN,
    )
    yield Fault(
        name="tunnel-filtered-between-two-nodes",
        summary=f"the VPC drops only the tunnel traffic from {control_plane.name} to {c.name}",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-010",
        steps=(drop_in_vpc(first, f"{_between(control_plane, c)} {tunnel_of(lab).nft_match}"),),
        follows=MESH_PATHS,
    )
    port = API_SERVER_PORT if lab.cloud == AWS else second.kvstore_port
    yield Fault(
        name="mesh-port-filtered",
        summary=f"{second.nodes[0].name} drops new connections from {first.name} to the mesh control plane",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-011",
        steps=(drop_on_node(second.nodes[0], f"ip saddr {first.plan.node_cidr} tcp dport {port} {SYN}", "prerouting"),),
        follows=ids("MESH-CP", 4, 6, 8, 12, 18),
    )
    yield Fault(
        name="admin-ssh-blocked",
        summary=f"{c.name} drops SSH from the administrator's address",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-012",
        steps=(drop_on_node(c, f"ip saddr {ADMIN_ADDRESS} tcp dport 22", "prerouting"),),
        # This connection is the positive control of the exposure checks.
        follows=frozenset({"NET-UNDR-014", "NET-MTU-009", "NET-DNS-017"}),
    )
    disable, enable = (("sed", "-i", f"/ip_forward/{edit}", _SYSCTL_FILE) for edit in ("s/1$/0/", "s/0$/1/"))
    yield Fault(
        name="no-forwarding-after-a-reboot",
        summary=f"net.ipv4.ip_forward is disabled at boot on {b.name}",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-017",
        steps=(run_in_node(b, disable, enable),),
        confirm=command_succeeds(node_location(b), in_node(b, "grep", "-q", "ip_forward = 0", _SYSCTL_FILE)),
    )
    yield Fault(
        name="kubelet-port-filtered",
        summary=f"{control_plane.name} drops traffic from other nodes to its kubelet",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-011",
        # Spare the API server's connections: without exec and logs, most checks of the node would be inconclusive.
        steps=(drop_on_node(control_plane, 'iifname != "lo" tcp dport 10250', "prerouting"),),
    )
    yield Fault(
        name="clock-ahead",
        summary=f"the clock of {b.name} is {_SECONDS_AHEAD} s ahead",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-020",
        steps=(_offset_probe_clock(b),),
    )


def _between(source: LabNode, target: LabNode) -> str:
    return f"ip saddr {source.address} ip daddr {target.address}"


def _offset_probe_clock(node: LabNode) -> RunCommand:
    """Return a step that gives the node a probe image whose Python is 30 s ahead; a lab cannot set the host clock."""
    layer = images.program_layer({"usr/local/bin/python3": _CLOCK_OFFSET_WRAPPER.encode()})
    archive = b64encode(images.archive({images.PYTHON: {}}, [layer])).decode()
    load = "ctr --namespace=k8s.io images import"
    return run_in_node(
        node, ("sh", "-c", f"echo {archive} | base64 -d | {load} -"), (*load.split(), "/etc/meshproof/images.tar")
    )
