"""The objects that configure the mesh, its DNS and the database, as a run found them (docs/reference/drift.md)."""

from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import Any, NamedTuple

OBJECTS = "objects"
"""The name of these facts in a run folder."""


class Purpose(StrEnum):
    """What an object configures."""

    CNI = "cni"
    PROXY = "proxy"
    POLICY = "policy"
    DNS = "dns"
    DATABASE = "database"
    FLOW = "flow"
    CLOUD = "cloud"
    MESHPROOF = "meshproof"


class ObjectKey(NamedTuple):
    """What makes two objects the same one, whichever API version served them.

    Attributes:
        region: "" for an object of no cluster, such as the environment file.
        group: the API group; "" for the core group, and outside Kubernetes.
    """

    region: str
    group: str
    kind: str
    namespace: str
    name: str

    @property
    def qualified_name(self) -> str:
        """NAMESPACE/NAME, or the name of an object without a namespace."""
        return f"{self.namespace}/{self.name}".removeprefix("/")

    def __str__(self) -> str:
        return f"{self.region}: {self.kind} {self.qualified_name}".removeprefix(": ").rstrip()


@dataclass(frozen=True)
class Manager:
    """An entry of `managedFields`: a client, the fields that it owns, and when it last changed any of them.

    Attributes:
        time: None for a change through the subresource `scale`.
        fields: a set of fields in the format FieldsV1.
    """

    name: str
    time: datetime | None
    fields: dict[str, Any]
    subresource: str = ""


@dataclass(frozen=True)
class StoredObject:
    """One object, without its status, with credentials masked.

    Attributes:
        content: all that is compared. Its paths are those of the object.
        api_version: the one that served it, under `served_name`; "" outside Kubernetes.
        revision: the field of its metadata that every edit changes, and that field's value.
        controller: "KIND NAME" of the object from which an operator writes it; or "".
        deployer: the Helm release, GitOps tool or add-on manager that owns it; or "".
        pod_addresses: the entries of its address lists that come and go with pods.
    """

    key: ObjectKey
    purpose: Purpose
    content: dict[str, Any]
    api_version: str = ""
    served_name: str = ""
    uid: str = ""
    revision: tuple[str, str | int] | None = None
    created: datetime | None = None
    managers: tuple[Manager, ...] = ()
    controller: str = ""
    deployer: str = ""
    pod_addresses: tuple[str, ...] = ()


@dataclass(frozen=True)
class Unread:
    """Objects that could not be read. An empty field of `key` stands for any value."""

    key: ObjectKey
    reason: str

    def covers(self, key: ObjectKey) -> bool:
        """Return whether the object with this key is among them."""
        return all(own in ("", other) for own, other in zip(self.key, key, strict=True))


@dataclass(frozen=True)
class Objects:
    """The configuration at the start of a run.

    Attributes:
        kinds: those that the run has looked for.
        absent: the objects of the baseline that the run has looked for by name, and that do not exist.
        clusters: by region, the UID of the namespace kube-system.
    """

    read_at: datetime
    objects: tuple[StoredObject, ...] = ()
    kinds: tuple[str, ...] = ()
    absent: tuple[ObjectKey, ...] = ()
    unread: tuple[Unread, ...] = ()
    clusters: dict[str, str] = field(default_factory=dict)

    def has_looked_for(self, key: ObjectKey) -> bool:
        """Return whether the run has read the objects of this key's kind and place."""
        return key.kind in self.kinds and not any(unread.covers(key) for unread in self.unread)
