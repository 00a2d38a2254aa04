"""Observers for Cilium agents, custom resources and Cluster Mesh kvstores."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

from meshproof.probes.observers.cilium.addressing import observe_addressing
from meshproof.probes.observers.cilium.components import observe_components
from meshproof.probes.observers.cilium.configuration import observe_configuration
from meshproof.probes.observers.cilium.federation import observe_federation
from meshproof.probes.observers.cilium.forwarding import observe_forwarding
from meshproof.probes.observers.observer import Observer

OBSERVERS: Mapping[str, Observer] = MappingProxyType(
    {
        "addressing": observe_addressing,
        "configuration": observe_configuration,
        "forwarding": observe_forwarding,
        "components": observe_components,
        "federation": observe_federation,
    }
)
"""Observers by fact family."""
