"""The input of the bootstrap stage: SSH hosts, and the clusters to build from them."""

from dataclasses import dataclass
from enum import Enum
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

from meshproof.model.plan import CLUSTER_DOMAIN, RegionPlan

FIRST_NODE = 10
"""Offset of the first node in its subnet. AWS and Azure reserve offsets 0 to 3."""


@dataclass(frozen=True)
class Host:
    """A Debian or Ubuntu machine that accepts SSH connections.

    Attributes:
        name: becomes the Kubernetes node name.
        address: the IP address or DNS name at which the runner reaches sshd and, on a control plane, the API server.
        private_address: the address in the VPC; becomes the node's InternalIP.
        user: root, or a user with passwordless sudo.
        identity_file: the private key; None for the SSH agent and ssh's default keys.
        host_keys: the public host keys ("ssh-ed25519 AAAA..."), obtained out of band.
        known_hosts: the file to verify against if there are no `host_keys`; None for ssh's default. An unknown key is
            never accepted.
        ssh_options: further ssh_config(5) options, such as "ProxyJump=bastion".
        zone: the availability zone, for the label `topology.kubernetes.io/zone`.
    """

    name: str
    address: str
    private_address: IPv4Address
    user: str = "root"
    port: int = 22
    identity_file: Path | None = None
    host_keys: tuple[str, ...] = ()
    known_hosts: Path | None = None
    ssh_options: tuple[str, ...] = ()
    zone: str = ""


class Distribution(str, Enum):
    """The Kubernetes distribution to install: kubeadm or k3s. Neither installs a CNI, which is an add-on."""

    KUBEADM = "kubeadm"
    """containerd and kubeadm. The first host is the control plane, the others are workers."""

    K3S = "k3s"
    """k3s without flannel. With three hosts or more, the first three are servers with embedded etcd."""


@dataclass(frozen=True)
class ClusterSpec:
    """One cluster to build. All nodes are schedulable.

    Attributes:
        name: the region; names the kubeconfig's context and is the nodes' `topology.kubernetes.io/region`.
        version: of Kubernetes, without the "v".
        node_prefix: prefix length of each node's `spec.podCIDR`.
        dns_address: the ClusterIP of kube-dns; None for the tenth address of `service_cidr`, which kubeadm requires.
        native_routing: configure the reference CNI plugins with each node's `spec.podCIDR` (`cni.kind: native`). The
            caller must route these CIDRs to the nodes.
        no_snat: with `native_routing`, the destinations that see pod addresses; traffic to all others is masqueraded.
        pod_mtu: with `native_routing`, the MTU of pod interfaces in bytes.
        node_labels: (key, value) pairs for every Node.
    """

    name: str
    hosts: tuple[Host, ...]
    pod_cidr: IPv4Network
    service_cidr: IPv4Network
    distribution: Distribution = Distribution.KUBEADM
    version: str = "1.34.3"
    node_prefix: int = 24
    dns_address: IPv4Address | None = None
    cluster_domain: str = CLUSTER_DOMAIN
    native_routing: bool = False
    no_snat: tuple[IPv4Network, ...] = ()
    pod_mtu: int = 1500
    node_labels: tuple[tuple[str, str], ...] = ()

    def node_cidr(self, index: int) -> IPv4Network:
        """Return the `spec.podCIDR` of `hosts[index]`. Raises IndexError if `pod_cidr` is too small."""
        return IPv4Network((self.pod_cidr[index << (32 - self.node_prefix)], self.node_prefix))

    def labels(self, host: Host) -> dict[str, str]:
        """Return the labels of the host's Node."""
        zone = {"topology.kubernetes.io/zone": host.zone} if host.zone else {}
        return {"topology.kubernetes.io/region": self.name, **zone, **dict(self.node_labels)}

    @property
    def cluster_dns(self) -> IPv4Address:
        """The ClusterIP of kube-dns: `dns_address`, or else the tenth address of `service_cidr`."""
        return self.dns_address or self.service_cidr[10]

    @property
    def server(self) -> str:
        """The API server's URL for the kubeconfig: port 6443 of the first host."""
        return f"https://{self.hosts[0].address}:6443"

    @property
    def api_server_sans(self) -> list[str]:
        """The names that the API server's certificate needs besides its defaults; loopback is for SSH tunnels."""
        return sorted({"127.0.0.1", self.hosts[0].address})


def node_names(region: RegionPlan) -> list[str]:
    """Return the names of the machines that a cloud provider creates, the control plane first."""
    return [f"{region.name}-node-{n + 1}" for n in range(region.node_count)]
