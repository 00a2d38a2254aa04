"""Probes outside a run: a few pods that are deleted at once, and a first contact with the database through them."""

import secrets
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from itertools import product

from meshproof.gathering.dry_run import Diagnostic
from meshproof.kube.errors import ProbeError
from meshproof.kube.redaction import redact
from meshproof.logs import ignore_errors
from meshproof.model.fleet import Fleet
from meshproof.model.formatting import NodeKey, escape_controls
from meshproof.probes.database.factory import member_cache
from meshproof.probes.database.tunnel import Tunnels
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbeSet
from meshproof.provision.outages import OutageError
from meshproof.provision.outages.journal import Journal, run_journal, run_journals
from meshproof.provision.outages.probe_pods import DeleteProbePods
lazy from meshproof.probes.database.cockroachdb.adapter import CockroachDB


def journal_probes(fleet: Fleet, run: str, *, heal_earlier: bool = True) -> Journal:
    """Delete the probe pods of killed runs, and return a new journal for deleting this run's probe pods later.

    Errors are ignored: probe pods also expire, and a run must work with a read-only home directory.
    Inside a run, turn `heal_earlier` off, or the run's own journal would be taken for that of a killed run.
    """
    for earlier, handle in product(run_journals(fleet) if heal_earlier else (), fleet.reachable):
        with ignore_errors("deleting the probe pods of a killed run", OutageError):
            earlier.heal_abandoned(handle.region)
    journal = run_journal(fleet, run)
    rollbacks = tuple(
        DeleteProbePods(handle.region, handle.kubeconfig, handle.context, run) for handle in fleet.reachable
    )
    with ignore_errors("journaling the probe pods", OutageError):
        journal.write(fleet.plan.name, f"probe pods of run {run}", rollbacks)
    return journal


@contextmanager
def probe_pods(clusters: Clusters, *, heal_earlier: bool = True) -> Iterator[Callable[[set[NodeKey]], ProbeSet]]:
    """Yield a function that starts probe pods on the given nodes, and returns all the probe pods started so far.

    The pods are deleted on exit. With `heal_earlier`, the probe pods of killed runs are deleted first.
    """
    probes = ProbeSet(clusters.run_id, clusters.fleet.probe_namespace, "", ())

    def probes_on(nodes: set[NodeKey]) -> ProbeSet:
        nonlocal probes
        if missing := nodes - {(pod.region, pod.node) for pod in probes.pods}:
            added = deploy.wait_ready(clusters, deploy.create_probe_pods(clusters, only=missing))
            probes = replace(added, pods=(*probes.pods, *added.pods))
        return probes

    journal = journal_probes(clusters.fleet, clusters.run_id, heal_earlier=heal_earlier)
    try:
        yield probes_on
    finally:
        deploy.remove(clusters, probes)
        journal.path.unlink(missing_ok=True)


def check_database(fleet: Fleet, *, verbose: bool) -> list[Diagnostic]:
    """Try CockroachDB's read-only statements and endpoints from one node of each region, and return diagnostics.

    `fleet.database` must be set.
    """
    found: list[Diagnostic] = []
    try:
        with (
            closing(Clusters(fleet, f"doctor-{secrets.token_hex(3)}")) as clusters,
            probe_pods(clusters) as probes_on,
            closing(Tunnels(clusters, probes_on({(region, "") for region in clusters.regions}))) as tunnels,
        ):
            found += _try_reads(clusters, tunnels, verbose=verbose)
    except ProbeError as error:
        found.append(Diagnostic("error", f"probe pods: {error}"))
    return [
        replace(diagnostic, text="\n".join(map(escape_controls, redact(diagnostic.text).split("\n"))))
        for diagnostic in found
    ]


def _try_reads(clusters: Clusters, tunnels: Tunnels, *, verbose: bool) -> Iterator[Diagnostic]:
    tunnels.start()
    attempts, grants = CockroachDB(clusters.fleet, tunnels, member_cache(clusters)).try_reads()
    if failure := tunnels.failure():  # its errors would be attributed to the database
        raise ProbeError(failure)
    for read in attempts:
        name = f"{read.name} ({', '.join(read.columns)})" if read.columns and (verbose or read.error) else read.name
        if read.error:
            yield Diagnostic("error" if read.required else "warning", f"{name}, for {read.purpose}: {read.error}")
        else:
            yield Diagnostic("ok", name)
    if grants:
        heading = "the user is not an admin, and needs these privileges; CREATEDB was not tried:"
        text = "\n  ".join([heading, *(f"{statement};" for statement in grants)])
        yield Diagnostic("warning" if any(read.error for read in attempts) else "ok", text)
