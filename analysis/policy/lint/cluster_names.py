"""Cilium policies whose endpointSelector names a cluster: manifests do not say which cluster they are applied to."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from analysis.policy.cilium.evaluation import read_policies
from analysis.policy.identity import CLUSTER, Identities
from analysis.policy.model import Engine, World
from analysis.policy.selectors.label_selector import Operator, conflict, equals


def under_each_name(world: World) -> Iterator[tuple[World, set[tuple[str, str]]]]:
    """The world as each cluster that a subject names would have it, or else as it is.

    With each come the specs (by cluster and path) that are meant for another cluster, and rightly select nothing there.
    """
    units = read_policies(world, Identities(world))[0] if world.engine is Engine.CILIUM else ()
    # The first requirement of a subject is the implied one, for the own cluster.
    written = {(unit.policy.cluster, unit.path): unit.subject[1:] for unit in units if not conflict(unit.subject[1:])}
    requirements = (each for subject in written.values() for each in subject if each.key == CLUSTER)
    names = sorted({name for each in requirements if each.operator is Operator.IN for name in each.values})
    if not names:
        yield world, set()
    for name in names:
        options = replace(world.options, cluster_names={policy.cluster: name for policy in world.policies})
        elsewhere = {key for key, subject in written.items() if conflict((equals(CLUSTER, name), *subject))}
        yield replace(world, options=options), elsewhere
