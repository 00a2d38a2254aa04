"""Infer the target clusters of Cilium manifests from the cluster labels in their endpointSelectors."""

from collections.abc import Iterator
from dataclasses import replace

from meshproof.analysis.policy.cilium.evaluation import parse_cilium_policies
from meshproof.analysis.policy.identity import CLUSTER, Identities
from meshproof.analysis.policy.model import Engine, World
from meshproof.analysis.policy.selectors.label_selector import LabelOperator, equals, find_conflict


def expand_cluster_names(world: World) -> Iterator[tuple[World, set[tuple[str, str]]]]:
    """Yield a copy of the world for each cluster name that a selector requires, or the world itself if none does.

    Each comes with the (cluster, path) of the specs that target another cluster and are expected to select nothing.
    """
    specs = parse_cilium_policies(world, Identities(world))[0] if world.engine is Engine.CILIUM else ()
    # Skip the first requirement, which is the implicit local cluster.
    explicit = {
        (spec.policy.cluster, spec.path): spec.subject[1:] for spec in specs if not find_conflict(spec.subject[1:])
    }
    requirements = (each for subject in explicit.values() for each in subject if each.key == CLUSTER)
    names = sorted({name for each in requirements if each.operator is LabelOperator.IN for name in each.values})
    if not names:
        yield world, set()
    for name in names:
        options = replace(world.options, cluster_names={policy.cluster: name for policy in world.policies})
        other_cluster_specs = {
            key for key, subject in explicit.items() if find_conflict((equals(CLUSTER, name), *subject))
        }
        yield replace(world, options=options), other_cluster_specs
