"""NET-POL-017: isolate a test pod in each cluster with a temporary NetworkPolicy, delete it, and probe at each stage.

No policy of the user's is touched. The pods have no role labels, so the database's policies do not select them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from itertools import product

from analysis.diagnosis.partition import Cuts
from analysis.facts import Party, PolicyRemoval, ProbeOutcome
from analysis.formation.members import database_of
from kube.cluster import KubeObject
from kube.labels import OWNED
from probes.observers.policy.flows import Flow, Side, Tried, knock, try_flows
from probes.observers.policy.matrix import side_of
from probes.observers.policy.node_ports import SELECTED
from probes.observers.policy.pods import ARBITRARY, enter, new_actor, nodes_of, remove
from probes.runtime import deploy
from probes.runtime.mesh import Mesh
from probes.runtime.polling import poll
from probes.runtime.probe_pods import ProbePod, ProbeSet

CONTROL_PORT = deploy.TCP_PORT
"""The only TCP port that the temporary policy allows: the positive control of its denials."""


def observe_removal(mesh: Mesh, probe_set: ProbeSet, cuts: Cuts) -> PolicyRemoval:
    """Probe between each selected pod and a peer in every region, in both directions.

    Args:
        mesh: the clusters.
        probe_set: the run's probes, whose nodes are used.
        cuts: regions that are partitioned from each other; nothing is probed between them.

    Raises:
        ApiError: a temporary policy could not be created or deleted.
    """
    wanted = [
        new_actor(mesh.fleet, region, node, "", party=Party.STRANGER)
        for region in mesh.regions
        for node in nodes_of(probe_set, region)
    ]
    to_select = {actor.pod.region: actor.pod.name for actor in wanted}.values()
    ports = sorted({ARBITRARY, *database_of(mesh.fleet.plan).ports})
    try:
        actors, gaps = enter(mesh, probe_set, wanted, [CONTROL_PORT, *ports])
        sides = [side_of(actor) for actor in actors]
        selected = [index for index, actor in enumerate(actors) if actor.pod.name in to_select]
        flows = list(_flows(sides, selected, ports, cuts))
        before = try_flows(mesh, sides, flows)
        passed = [flow for flow, trial in zip(flows, before.trials, strict=True) if trial.outcome is ProbeOutcome.OPEN]
        with isolated(mesh, [actors[index].pod for index in selected]):
            during = _once_converged(mesh, sides, flows, passed, must_pass=False)
        after = _once_converged(mesh, sides, flows, passed, must_pass=True)
    finally:
        remove(mesh, [actor.pod for actor in wanted])
    unwell = before.unwell | during.unwell | after.unwell
    participants = tuple(replace(side.participant, healthy=index not in unwell) for index, side in enumerate(sides))
    gaps += before.gaps + during.gaps + after.gaps
    return PolicyRemoval(participants, before.trials, during.trials, after.trials, gaps)


@contextmanager
def isolated(mesh: Mesh, pods: Sequence[ProbePod]) -> Iterator[None]:
    """Give each pod a NetworkPolicy meanwhile. The pod owns it, so that it cannot outlive the pod. Raises ApiError."""
    with ExitStack() as stack:
        for pod in pods:
            cluster = mesh.cluster(pod.region)
            path = f"/apis/networking.k8s.io/v1/namespaces/{pod.namespace}/networkpolicies"
            metadata = deploy.owned_by(cluster.get(deploy.pod_path(pod)), pod.name)
            kind = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy"}
            cluster.create(path, {**kind, "metadata": metadata, "spec": _spec(pod.name)})
            stack.callback(cluster.delete, f"{path}/{pod.name}")
        yield


def is_temporary(policy: KubeObject) -> bool:
    """Whether `isolated` created this policy, in any run. The label alone must not hide a policy from the judges."""
    metadata = policy["metadata"]
    return OWNED in (metadata.get("labels") or {}) and policy.get("spec") == _spec(metadata["name"])


def _spec(pod: str) -> KubeObject:
    control = [{"ports": [{"protocol": "TCP", "port": CONTROL_PORT}]}]
    return {
        "podSelector": {"matchLabels": {OWNED: "true", SELECTED: pod}},
        "policyTypes": ["Ingress", "Egress"],
        "ingress": control,
        "egress": control,
    }


def _flows(sides: Sequence[Side], selected: Sequence[int], ports: Sequence[int], cuts: Cuts) -> Iterator[Flow]:
    """Flows with exactly one selected end, so that ingress and egress are each tested on their own."""
    for (source, here), (target, there) in product(enumerate(sides), repeat=2):
        partitioned = cuts.between(here.participant.region, there.participant.region)
        if (source in selected) != (target in selected) and not partitioned:
            control = Flow(source, target, "tcp", CONTROL_PORT, must_pass=True)
            for kind, port in product(("tcp", "udp"), ports):
                yield Flow(source, target, kind, port, must_pass=True, controls=(control,))


def _once_converged(
    mesh: Mesh, sides: Sequence[Side], flows: Sequence[Flow], watched: Sequence[Flow], *, must_pass: bool
) -> Tried:
    """Probe the flows when the watched ones show the change, or when the convergence budget has run out."""
    poll(
        lambda: knock(mesh, sides, watched).trials,
        until=lambda trials: all((trial.outcome is ProbeOutcome.OPEN) is must_pass for trial in trials),
        within=mesh.fleet.plan.budgets.convergence,
    )
    return try_flows(mesh, sides, [replace(flow, must_pass=must_pass) for flow in flows])
