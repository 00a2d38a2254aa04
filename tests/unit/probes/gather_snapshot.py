"""Gather the inventory and the policies from a double of the API, for `make bench`.

python -m tests.unit.probes.gather_snapshot RECORDING KUBECONFIG
"""

import sys
from dataclasses import replace
from pathlib import Path

from meshproof import Clusters
from meshproof.concurrency import map_concurrently
from meshproof.model.fleet import Fleet
from meshproof.probes.observers.observer import families
from meshproof.probes.runtime.probe_pods import ProbeSet
from meshproof.storage.serialization import from_json, to_json


def gather(recording, kubeconfig):
    """Return both families as JSON."""
    fleet = from_json(Fleet, Path(recording, "fleet.json").read_bytes())
    handles = tuple(replace(cluster, kubeconfig=str(kubeconfig), context="double") for cluster in fleet.clusters)
    clusters = Clusters(replace(fleet, clusters=handles), "bench")
    probes = ProbeSet("bench", fleet.probe_namespace, "", ())
    observers = families()
    try:
        gathered = dict(
            map_concurrently(lambda name: observers[name].observe(clusters, probes), ("inventory", "policies"))
        )
    finally:
        clusters.close()
    for facts in gathered.values():
        assert not facts.gaps, facts.gaps
    return {name: to_json(facts) for name, facts in gathered.items()}


if __name__ == "__main__":
    gather(*sys.argv[1:])
