"""The shape, paths and timestamps of API objects. Separate from the client, which takes 0.2 s to import."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

type KubeObject = dict[str, Any]


def timestamp(moment: datetime) -> str:
    """Format a time as the API writes it: UTC, in whole seconds."""
    return moment.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def is_ready(found: Mapping[str, Any]) -> bool:
    """Return whether a pod or a node is Ready."""
    conditions = (found.get("status") or {}).get("conditions") or ()
    return any(condition["type"] == "Ready" and condition["status"] == "True" for condition in conditions)


@dataclass(frozen=True)
class Resource:
    """A Kubernetes resource type, with the parts of its API path; `group` is empty for the core group."""

    group: str
    version: str
    plural: str
    kind: str
    namespaced: bool = True

    @property
    def api_version(self) -> str:
        """The `apiVersion` of this resource's objects, such as "v1" or "apps/v1"."""
        return f"{self.group}/{self.version}" if self.group else self.version

    def path(self, namespace: str | None = None, name: str | None = None, subresource: str | None = None) -> str:
        """Return the API path of a collection, of an object, or of an object's subresource.

        Raises:
            ValueError: an object of a namespaced kind is named without its namespace.
        """
        if self.namespaced and name and not namespace:
            raise ValueError(f"{self.plural}/{name} needs a namespace")
        parts = ["", "apis", self.group, self.version] if self.group else ["", "api", self.version]
        if self.namespaced and namespace:
            parts += ["namespaces", namespace]
        parts.append(self.plural)
        parts += [part for part in (name, subresource) if part]
        return "/".join(parts)
