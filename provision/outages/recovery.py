"""Serialize remedies, the rollback actions of an outage, so that another process can apply them.

Each is a frozen dataclass with JSON-compatible fields, which must not contain secrets.
"""

from dataclasses import asdict
from importlib import import_module
from typing import Any, ClassVar, Protocol, cast

KINDS = {
    "aws-instances": "meshproof.provision.outages.aws:StoppedInstances",
    "aws-network-acl": "meshproof.provision.outages.aws:DenyEntries",
    "azure-peerings": "meshproof.provision.outages.azure:DeletedPeerings",
    "azure-vms": "meshproof.provision.outages.azure:StoppedMachines",
    "lab": "meshproof.lab.outages:LabRemedy",
    "partition": "meshproof.provision.outages.partition:NftPartition",
    "replicas": "meshproof.provision.outages.replicas:RestoreReplicas",
    "probe-pods": "meshproof.provision.outages.probe_pods:DeleteProbePods",
    "schedulable": "meshproof.provision.outages.cordon:UncordonNode",
}
"""Kind of remedy -> "module:class". Imported only when a journal holds one."""


class Remedy(Protocol):
    """Rolls back one part of an outage."""

    kind: ClassVar[str]

    @property
    def region(self) -> str:
        """The region that it restores; "" if it is not specific to one."""

    def apply(self) -> str:
        """Roll back idempotently, verify the result, and describe it in one line. Raises `OutageError`."""


def to_json(remedy: Remedy) -> dict[str, Any]:
    """Serialize a remedy."""
    return {"kind": remedy.kind, **asdict(cast(Any, remedy))}


def from_json(data: dict[str, Any]) -> Remedy:
    """Deserialize a remedy. Raises `KeyError` for an unknown kind and `TypeError` for mismatched fields."""
    fields = dict(data)
    module, _, name = KINDS[fields.pop("kind")].partition(":")
    return cast(Remedy, getattr(import_module(module), name)(**fields))
