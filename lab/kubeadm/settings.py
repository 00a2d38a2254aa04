"""What the launcher prepares on the host for a kubeadm lab."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from enum import StrEnum

from lab.runtime.paths import LabFolder


class Until(StrEnum):
    """How far the lab is built; the rest is left to the user."""

    NODES = "nodes"
    """Machines with sshd."""

    KUBERNETES = "kubernetes"
    """Clusters without a CNI."""

    WORKLOADS = "workloads"
    """Everything."""


@dataclass(frozen=True)
class Settings:
    """Paths are absolute; `images` is the user's directory of image archives, or empty."""

    rootfs: str
    images: str
    cgroups: list[str]
    until: str

    def write(self, folder: LabFolder) -> None:
        """Store them in the lab's folder."""
        (folder.path / "kubeadm.json").write_text(json.dumps(asdict(self)))

    @classmethod
    def read(cls, folder: LabFolder) -> Settings:
        """Read what `write` stored."""
        return cls(**json.loads((folder.path / "kubeadm.json").read_text()))
