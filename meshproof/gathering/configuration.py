"""Read the configuration of a live run while its probe pods start, and say what has changed since the baseline."""

from collections.abc import Callable
from dataclasses import replace

from meshproof.analysis.drift.derived import ENVIRONMENT_FILE, PROGRAM
from meshproof.analysis.drift.objects import compare_objects
from meshproof.kube.stored import masked
from meshproof.model.facts import Policies
from meshproof.model.facts.objects import Objects, Purpose, StoredObject
from meshproof.model.version import VERSION
from meshproof.probes.observers.objects import read_objects
from meshproof.probes.observers.policy.kinds import policy_rules
from meshproof.probes.observers.policy.objects import read_policies
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.permissions import RbacScope
from meshproof.provision.environment.model import Environment

ANNOUNCED = 3
"""The changes that get a line of progress."""


def read_permitted_policies(clusters: Clusters) -> Policies:
    """Read the policies in scope; none if no check needs them, since the run then lacks the permissions."""
    is_permitted = any(policy_rules(RbacScope(clusters.fleet, clusters.regions[0])))
    return read_policies(clusters) if is_permitted else Policies((), ())


def read_configuration(
    clusters: Clusters,
    environment: Environment,
    policies: Callable[[], Policies],
    baseline: Objects | None,
    say: Callable[[str], None],
) -> Objects:
    """Return the objects of the clusters and meshproof's own. `policies` waits for those in scope."""
    found = read_objects(clusters, policies, baseline.objects if baseline else ())
    own = _own_objects(environment)
    objects = replace(found, objects=(*found.objects, *own), kinds=(*found.kinds, *(item.key.kind for item in own)))
    changes = compare_objects(baseline, objects) if baseline else []
    changes.sort(key=lambda change: change.is_derived)
    for change in changes[:ANNOUNCED]:
        say(f"changed since the last pass: {change.edit}")
    if changes[ANNOUNCED:]:
        say(f"changed since the last pass: {len(changes) - ANNOUNCED} more, which the report will list")
    return objects


def _own_objects(environment: Environment) -> tuple[StoredObject, ...]:
    """The environment file without what differs between runners, such as paths; and meshproof's version."""
    file = environment.plan().dump() | {"tier": environment.tier, "probes": environment.probes.dump()}
    file.pop("soak", None)  # --soak replaces it
    return (
        StoredObject(ENVIRONMENT_FILE, Purpose.MESHPROOF, masked(file)),
        StoredObject(PROGRAM, Purpose.MESHPROOF, {"version": VERSION}),
    )
