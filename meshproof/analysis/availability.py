"""Turn a pod or workload that is down into a finding, with Kubernetes' reason and the remedy for its state."""

from dataclasses import replace

from meshproof.model.availability import Down, Problem, State
from meshproof.model.facts import DatabasePod, Pod
from meshproof.model.layer import Layer
from meshproof.model.verdict import Finding

_DESCRIBE = "`kubectl -n {namespace} describe {kind} {name}`"
_LOGS = "`kubectl -n {namespace} logs {name} --all-containers"

_REMEDIES = {
    State.NODE_DOWN: "Restore node {node}, or delete it so that the pod is replaced.",
    State.ZERO_REPLICAS: "Restore the {kind} {name} in {region}, and find out what has scaled it down.",
    State.NO_NODES: "Restore the node selector, affinity and tolerations of {name}.",
    State.NO_PODS: f"Remove what keeps its controller from creating pods; see {_DESCRIBE}.",
    State.UNSCHEDULABLE: "Provide what the scheduler lacks, or correct the pod's requests, selectors or volume claims.",
    State.REJECTED: "Free the resource that node {node} lacks.",
    State.IMAGE_NOT_PULLED: "Correct the name of the image, or give node {node} access to its registry.",
    State.VOLUME_MISSING: "Restore the volume, Secret or ConfigMap, or correct the reference to it.",
    State.NO_SANDBOX: "Correct what the kubelet names: the CNI plugin, free addresses or the runtime of node {node}.",
    State.OUT_OF_MEMORY: "Raise the container's memory limit, or reduce what it uses.",
    State.CANNOT_START: f"Correct the container's command or what it refers to; see {_DESCRIBE}.",
    State.CRASHING: f"Read why it exits, with {_LOGS} --previous`.",
    State.INITIALIZING: f"Read what it waits for, with {_LOGS} --ignore-errors`.",
    State.NOT_READY: f"Find out why its readiness probe fails, with {_DESCRIBE} and its log.",
    State.UNINITIALIZED: "If the database is new, run `cockroach init` once, against one node. If it exists, do not: "
    "make the node's --join list reach it.",
    State.NO_ROUTING_DAEMON: f"Save the output of {_LOGS}`, and delete the pod to restart BIRD.",
}


def down_by_phase(pod: Pod | DatabasePod, workload: str = "") -> Down:
    """Describe a pod that is not Ready, and whose reason was not read."""
    problem = Problem(State.NOT_READY if pod.phase == "Running" else State.STARTING)
    return Down(pod.region, "pod", pod.namespace, pod.name, problem, workload, pod.node or "")


def down_finding(subject: str, down: Down, *, symptom_of: str = "") -> Finding:
    """Return the violation of a pod or workload that is down.

    Args:
        subject: its workload, located at all that it serves: a node for an agent, and otherwise the region.
        down: what Kubernetes says about it.
        symptom_of: as in `Finding`; it counts only in a state that can follow from the network.
    """
    problem = down.problem
    remedy = _REMEDIES.get(problem.state, f"Read its events, with {_DESCRIBE}.")
    return Finding(
        subject,
        "to be Ready",
        str(replace(down, problem=replace(problem, message=""))),
        cause=problem.message or None,
        layer=Layer.AVAILABILITY,
        state=problem.state,
        symptom_of=symptom_of,
        remedy=remedy.format(**vars(down)),
    )
