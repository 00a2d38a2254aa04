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
        """The path of the JSON file with the PID of the lab's container and the API server URLs."""
        return self.path / "state.json"

    @property
    def stages(self) -> Path:
        """The path of the file with one JSON line for each start-up stage reached, or for the failure."""
        return self.path / "stages.jsonl"

    @property
    def spec(self) -> Path:
        """The path of the JSON file with the parameters from which the lab's topology is computed."""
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
        """The directory of the lab's logs, with one file per component."""
        return self.path / "logs"

    def seed(self, region: str) -> Path:
        """Return the path of the JSON file with the Secrets that a region's cluster starts with."""
        return self.path / f"seed-{region}.json"

    @property
    def ssh(self) -> Path:
        """The directory of the SSH client key and the nodes' public host keys."""
        return self.path / "ssh"

    @property
    def pki(self) -> Path:
        """The directory of the lab's certificates and keys, which have mode 0600."""
        return self.path / "pki"

    def topology(self) -> LabTopology:
        """Return the lab's topology. Raises FileNotFoundError until the launcher has written `spec`."""
        return topology_from_spec(json.loads(self.spec.read_text()))


def host_tree(node: str) -> Path:
    """Return the directory with a node's disk, and with the directories that it shares with the CNI's stand-in."""
    return RUNTIME_DIR / "nodes" / node
