"""Observers for Calico: IPAM, BGP configuration, BIRD state, Felix IP sets, component health and federation."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

from meshproof.probes.observers.calico.addressing import observe_addressing
from meshproof.probes.observers.calico.components import observe_components
from meshproof.probes.observers.calico.configuration import observe_configuration
from meshproof.probes.observers.calico.federation import observe_federation
from meshproof.probes.observers.calico.forwarding import observe_forwarding
from meshproof.probes.observers.calico.routing import observe_routing
from meshproof.probes.observers.observer import Observer

OBSERVERS: Mapping[str, Observer] = MappingProxyType(
    {
        "addressing": observe_addressing,
        "configuration": observe_configuration,
        "routing": observe_routing,
        "forwarding": observe_forwarding,
        "components": observe_components,
        "federation": observe_federation,
    }
)
"""Observers by fact family."""
