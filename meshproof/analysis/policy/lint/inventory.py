"""Parse `kubectl get` output into the pod inventory for `policy lint --endpoints`."""

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Any

import yaml

from meshproof.analysis.policy.model import Endpoint, EndpointKind, Protocol

_TERMINAL_PHASES = ("Succeeded", "Failed")


class InventoryError(ValueError):
    """The inventory cannot be parsed or contains no pods."""


@dataclass(frozen=True)
class PodInventory:
    """Pods and their inherited labels, keyed as in `World`. The cluster name is "", as it is for manifests."""

    endpoints: tuple[Endpoint, ...] = ()
    namespaces: Mapping[tuple[str, str], Mapping[str, str]] = field(default_factory=dict)
    service_accounts: Mapping[tuple[str, str, str], Mapping[str, str]] = field(default_factory=dict)


def read_inventory(text: str) -> PodInventory:
    """Parse the pods, namespaces and service accounts in a YAML or JSON text.

    Raises:
        InventoryError: the text is malformed or has no active pod with an IPv4 address.
    """
    objects = list(_objects(_parse_documents(text)))
    try:
        pods = tuple(endpoint for each in objects if each.get("kind") == "Pod" for endpoint in _endpoint(each))
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise InventoryError(f"a pod has a malformed address or port: {error}") from error
    if not pods:
        raise InventoryError("no pods found; use `kubectl get pods,namespaces,serviceaccounts -A -o json`")
    return PodInventory(
        endpoints=pods,
        namespaces={("", _name(each)): _labels(each) for each in objects if each.get("kind") == "Namespace"},
        service_accounts={
            ("", str(each["metadata"].get("namespace", "")), _name(each)): _labels(each)
            for each in objects
            if each.get("kind") == "ServiceAccount"
        },
    )


def _parse_documents(text: str) -> list[Any]:
    try:
        if text.lstrip().startswith("{"):
            return [json.loads(text)]
        return list(yaml.load_all(text, Loader=getattr(yaml, "CSafeLoader", yaml.SafeLoader)))
    except (ValueError, yaml.YAMLError) as error:
        raise InventoryError(f"invalid YAML or JSON: {error}") from error


def _objects(documents: list[Any]) -> Iterator[Mapping[str, Any]]:
    for document in documents:
        if isinstance(document, Mapping) and isinstance(document.get("items"), list):
            yield from _objects(document["items"])
        elif isinstance(document, Mapping) and isinstance(document.get("metadata"), Mapping):
            yield document


def _endpoint(pod: Mapping[str, Any]) -> Iterator[Endpoint]:
    """Yield the pod's endpoint unless the pod has terminated or has no IPv4 address."""
    spec, status = pod.get("spec") or {}, pod.get("status") or {}
    if status.get("phase") in _TERMINAL_PHASES or not status.get("podIP"):
        return
    addresses = [ip_address(status["podIP"]), *(ip_address(each["ip"]) for each in status.get("podIPs") or ())]
    if address := next((each for each in addresses if isinstance(each, IPv4Address)), None):
        yield Endpoint(
            name=_name(pod),
            kind=EndpointKind.HOST_POD if spec.get("hostNetwork") else EndpointKind.POD,
            address=address,
            ipv6_address=next((each for each in addresses if isinstance(each, IPv6Address)), None),
            namespace=str(pod["metadata"].get("namespace") or "default"),
            node=str(spec.get("nodeName") or ""),
            service_account=str(spec.get("serviceAccountName") or ""),
            labels=_labels(pod),
            ports=tuple(
                (str(port["name"]), Protocol(port.get("protocol") or "TCP"), int(port["containerPort"]))
                for container in spec.get("containers") or ()
                for port in container.get("ports") or ()
                if port.get("name")
            ),
        )


def _name(document: Mapping[str, Any]) -> str:
    return str(document["metadata"].get("name", ""))


def _labels(document: Mapping[str, Any]) -> dict[str, str]:
    return {key: str(value) for key, value in (document["metadata"].get("labels") or {}).items()}
