"""Settings that the launcher passes to a kubeadm lab."""

import json
from dataclasses import asdict, dataclass
from enum import StrEnum

from meshproof.lab.runtime.paths import LabFolder


class InstallStage(StrEnum):
    """The last installation stage to run (`--until`)."""

    NODES = "nodes"
    """Machines with sshd."""

    KUBERNETES = "kubernetes"
    """Clusters without a CNI."""

    WORKLOADS = "workloads"
    """Clusters with a CNI and the workloads."""


@dataclass(frozen=True)
class KubeadmSettings:
    """A lab's launch settings. Paths are absolute; `images` is the user's directory of image archives, or ""."""

    rootfs: str
    images: str
    cgroups: list[str]
    until: str

    def write(self, folder: LabFolder) -> None:
        """Save the settings in the lab's directory."""
        (folder.path / "kubeadm.json").write_text(json.dumps(asdict(self)))

    @classmethod
    def read(cls, folder: LabFolder) -> KubeadmSettings:
        """Load the settings from the lab's directory."""
        return cls(**json.loads((folder.path / "kubeadm.json").read_text()))
