"""Knocks: from every node, a bare TCP connection to places in other clusters."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from ipaddress import IPv4Address
from typing import Any

from analysis.core.fleet import Capability
from analysis.facts import Gap, ProbeOutcome, StoreKnock
from kube.cluster import Cluster
from kube.errors import ProbeError
from probes.runtime.agent_client import ask_probe, column
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbePod, ProbeSet

KNOCK_TIMEOUT_S = 3.0
WITHIN = timedelta(seconds=20)
PARTS = ("connects",)
"""The fields of `Federation` that a knock fills."""


@dataclass(frozen=True)
class Place:
    """Where to knock.

    Attributes:
        remote: the name of the cluster that it is in.
    """

    remote: str
    address: IPv4Address
    port: int


def observe_knocks(
    mesh: Mesh, probe_set: ProbeSet, places: Mapping[str, Sequence[Place]]
) -> tuple[tuple[StoreKnock, ...], tuple[Gap, ...]]:
    """Knock from the probe of every node, one exec each.

    Args:
        mesh: the clusters.
        probe_set: the probes.
        places: where each region's nodes knock.
    """
    hosts = [pod for pod in probe_set.on_hosts() if places.get(pod.region)]
    knocks: list[StoreKnock] = []
    gaps: list[Gap] = []
    if Capability.NODE_PROBES in mesh.fleet.capabilities:  # without it, what is missing is missing by choice
        covered = {pod.region for pod in hosts}
        silent = [region for region in places if places[region] and region not in covered]
        gaps += (
            Gap(region, "connections from its nodes", "no probe runs in the nodes' network", PARTS) for region in silent
        )

    def knock(cluster: Cluster, pod: ProbePod) -> dict[str, Any]:
        targets = [[str(place.address), place.port, ""] for place in places[pod.region]]
        batch = {"kind": "connect", "targets": targets, "timeout": KNOCK_TIMEOUT_S}
        return ask_probe(cluster, pod, {"op": "probe", "batches": [batch]}, within=WITHIN)

    for pod, run in mesh.each(hosts, lambda pod: pod.region, knock):
        if isinstance(run, ProbeError):
            gaps.append(Gap(pod.region, f"node {pod.node}: connections to other clusters", str(run), PARTS))
            continue
        batch = run["batches"][0]
        rows = zip(places[pod.region], column(batch, "outcome"), column(batch, "detail"), strict=True)
        knocks += (
            StoreKnock(
                pod.region, pod.node, place.remote, place.address, place.port, ProbeOutcome(outcome), detail or ""
            )
            for place, outcome, detail in rows
        )
    return tuple(knocks), tuple(gaps)
