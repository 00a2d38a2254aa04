"""Paths of a lab's files on the host and inside its container."""

import json
from dataclasses import dataclass
from pathlib import Path

from meshproof.lab.topology import LabTopology, topology_from_spec

RUNTIME_DIR = Path("/run/lab")
"""The directory of runtime files, on the container's private tmpfs."""


@dataclass(frozen=True)
class LabFolder:
    """A lab's state directory on the host (mode 0700)."""

    path: Path

    @property
    def state(self) -> Path:
        """The container's PID and the API server URLs."""
        return self.path / "state.json"

    @property
    def stages(self) -> Path:
        """One line per start-up stage reached, or the failure."""
        return self.path / "stages.jsonl"

    @property
    def spec(self) -> Path:
        """The parameters from which the topology is computed."""
        return self.path / "spec.json"

    @property
    def admin_kubeconfig(self) -> Path:
        """A cluster-admin kubeconfig with one context per region."""
        return self.path / "kubeconfig"

    @property
    def verifier_kubeconfig(self) -> Path:
        """The suites' kubeconfig, limited to the permissions of `meshproof rbac`."""
        return self.path / "verifier.kubeconfig"

    @property
    def environment(self) -> Path:
        """The environment file for `pytest --env`."""
        return self.path / "environment.yaml"

    @property
    def logs(self) -> Path:
        """One file per component."""
        return self.path / "logs"

    def seed(self, region: str) -> Path:
        """Return the file with a region's Secrets."""
        return self.path / f"seed-{region}.json"

    @property
    def ssh(self) -> Path:
        """The SSH client key and the nodes' public host keys."""
        return self.path / "ssh"

    @property
    def pki(self) -> Path:
        """Certificates and keys, 0600."""
        return self.path / "pki"

    def topology(self) -> LabTopology:
        """Return the lab's topology. Raises FileNotFoundError until the launcher has written `spec`."""
        return topology_from_spec(json.loads(self.spec.read_text()))


def host_tree(node: str) -> Path:
    """Return the directory with a node's disk, and with the directories that it shares with the CNI's stand-in."""
    return RUNTIME_DIR / "nodes" / node
