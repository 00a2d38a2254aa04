"""What has been read from one cluster so far."""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from ipaddress import IPv4Network
from typing import cast

from meshproof.analysis.parsers.corefile import Corefile
from meshproof.cli.draft.document import Entries
from meshproof.cli.draft.lists import CachingCluster
from meshproof.kube.absence import ObservedCluster
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import command_of
from meshproof.kube.errors import ApiError, ProbeError
from meshproof.kube.nodes import list_nodes
from meshproof.kube.redaction import redact
from meshproof.kube.view import PODS, SERVICES
from meshproof.model.facts import MeshConfiguration
from meshproof.model.fleet import Fleet
from meshproof.probes.observers.inventory import TERMINAL_PHASES
from meshproof.probes.runtime.clusters import Clusters

K3S_ARGUMENTS = "k3s.io/node-args"
REGION_LABEL = "topology.kubernetes.io/region"
_COMPONENTS = ("kube-apiserver", "kube-controller-manager", "kube-proxy")


@dataclass
class Survey:
    """What `meshproof init` has read from one cluster, and the environment file entries drafted from that.

    Attributes:
        cluster: a caching API client, whose `region` is the context's name. Most `pods` have only some of their fields.
        region: the cluster's item in the file's `regions`; `cni`, `dns` and `database` are merged across clusters.
        used: by the key of a CIDR in `region`, the addresses and blocks that the CIDR must contain.
        members: the database's pods.
        bgp: Calico's configuration, if it uses BGP; `disabled_pools` has the CIDRs of its disabled IPPools.
        remotes: by the kind of object that names them, one name for each remote cluster.
        problems: what could not be read or is not supported.
        notes: the steps of the set-up that the cluster lacks, and what the file assumes in their place.
        aliases: by cluster name, the addresses in the hostAliases of Cilium's pods.
        in_cluster_mesh: another cluster runs Cilium Cluster Mesh.
    """

    cluster: Cluster
    nodes: list[KubeObject] = field(default_factory=list)
    pods: list[KubeObject] = field(default_factory=list)
    services: list[KubeObject] = field(default_factory=list)
    members: list[KubeObject] = field(default_factory=list)
    corefile: Corefile = field(default_factory=lambda: Corefile(()))
    bgp: MeshConfiguration | None = None
    disabled_pools: list[IPv4Network] = field(default_factory=list)
    region: Entries = field(default_factory=dict)
    cni: Entries = field(default_factory=dict)
    dns: Entries = field(default_factory=dict)
    database: Entries = field(default_factory=dict)
    used: dict[str, list[IPv4Network]] = field(default_factory=dict)
    remotes: dict[str, set[str]] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    aliases: dict[str, list[IPv4Network]] = field(default_factory=dict)
    in_cluster_mesh: bool = False

    @property
    def context(self) -> str:
        """The kubeconfig context."""
        return self.cluster.region

    @contextmanager
    def reading(self, what: str) -> Iterator[None]:
        """Record a failed request or a malformed value as a problem, and continue after the block."""
        try:
            yield
        except (ProbeError, ValueError) as error:
            denied = isinstance(error, ApiError) and error.status == HTTPStatus.FORBIDDEN
            remedy = "; grant that RBAC permission, or enter the values yourself" if denied else ""
            self.problems.append(redact(f"cannot read {what}: {error}{remedy}"))

    def read_inventory(self) -> None:
        """List the supported nodes, the pods that have not terminated, and the Services."""
        with self.reading("nodes"):
            self.nodes = list_nodes(self.cluster)
        with self.reading("pods"):
            pods = self.cluster.items(PODS)
            self.pods = [pod for pod in pods if pod.get("status", {}).get("phase") not in TERMINAL_PHASES]
        with self.reading("Services"):
            self.services = self.cluster.items(SERVICES)

    def labelled(self, label: str) -> list[KubeObject]:
        """Return the pods with a label, "key=value"."""
        key, _, value = label.partition("=")
        return [pod for pod in self.pods if labels_of(pod).get(key) == value]

    def node_values(self, key: str) -> set[str]:
        """Return the values of a node label or annotation."""
        metadata = (labels_of(node) | (node["metadata"].get("annotations") or {}) for node in self.nodes)
        return {values[key] for values in metadata if key in values}

    def cidr_flag(self, name: str) -> list[str]:
        """Return the CIDRs in the command-line flag `--name` of k3s or of a Kubernetes component's pod.

        The flag is also found inside a shell command, which is how GKE starts kube-proxy.
        """
        commands = [
            " ".join(command_of(container))
            for pod in self.pods
            if pod["metadata"]["namespace"] == "kube-system" and pod["metadata"]["name"].startswith(_COMPONENTS)
            for container in pod["spec"]["containers"]
        ]
        text = "\n".join([*commands, *sorted(self.node_values(K3S_ARGUMENTS))])
        match = re.search(rf'--{name}[= ",]+((?:[\da-f.:]+/\d+,?)+)', text)
        return match[1].split(",") if match else []


class SurveyedClusters(Clusters):
    """API clients by region name that reuse the lists which `meshproof init` has already fetched."""

    def __init__(self, fleet: Fleet, regions: Mapping[str, Survey]) -> None:
        super().__init__(fleet, "init")
        self._surveys = regions

    def cluster(self, region: str) -> ObservedCluster:
        """Return a region's API client, which reuses the lists that the survey has already fetched."""
        client = cast(CachingCluster, self._surveys[region].cluster)
        return cast(ObservedCluster, replace(client, region=region))


def labels_of(item: KubeObject) -> dict[str, str]:
    """Return an object's labels."""
    return item["metadata"].get("labels") or {}
