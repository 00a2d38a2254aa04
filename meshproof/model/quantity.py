"""Kubernetes resource quantities such as "2", "500m", "1.5Gi" and "3e9", and the requests of pods."""

from collections import Counter
from collections.abc import Mapping
from fractions import Fraction
from math import ceil
from typing import Any

lazy from kubernetes import utils


def parse_quantity(text: object) -> Fraction:
    """Return the exact value of a quantity in base units. Raises ValueError if it is invalid."""
    if type(text) in (int, float):
        return Fraction(str(text))

    try:
        return Fraction(utils.parse_quantity(str(text)))
    except ValueError, ArithmeticError:
        raise ValueError(f"not a quantity: {text!r}") from None


def pod_requests(pod: Mapping[str, Any]) -> dict[str, int]:
    """Return a pod's effective "cpu" (millicores) and "memory" (bytes) requests, omitting unset ones.

    That is the overhead plus the peak of the containers that run together. Sidecars run from their start to the end.
    """
    spec = pod["spec"]
    running, peak = Counter[str](), Counter[str]()
    for container in spec.get("initContainers") or ():
        peak |= running + Counter(_requests(container))
        if container.get("restartPolicy") == "Always":
            running.update(_requests(container))
    for container in spec.get("containers") or ():
        running.update(_requests(container))
    return dict((peak | running) + Counter(_requests({"resources": {"requests": spec.get("overhead")}})))


def _requests(container: Mapping[str, Any]) -> dict[str, int]:
    resources = container.get("resources") or {}
    values = {**(resources.get("limits") or {}), **(resources.get("requests") or {})}  # requests default to limits
    parsers = {"cpu": parse_millicores, "memory": parse_bytes}
    return {resource: parse(values[resource]) for resource, parse in parsers.items() if resource in values}


def parse_millicores(quantity: object) -> int:
    """Parse a Kubernetes quantity into millicores, rounded up."""
    return ceil(parse_quantity(quantity) * 1000)


def parse_bytes(quantity: object) -> int:
    """Parse a Kubernetes quantity into bytes, rounded up."""
    return ceil(parse_quantity(quantity))
