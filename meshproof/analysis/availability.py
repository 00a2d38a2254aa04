"""Turn a pod or workload that is down into a finding, with Kubernetes' reason and the advice for its state."""

from dataclasses import replace

from meshproof.model.advice import Advice, Fix, FixKind, Kubectl, NextCheck
from meshproof.model.availability import Down, Problem, State
from meshproof.model.facts import DatabasePod, Pod
from meshproof.model.layer import Layer
from meshproof.model.verdict import Finding

_NEXT_CHECKS = {
    State.NODE_DOWN: "Check the machine, the network and the kubelet of node {node}.",
    State.MISSING: "Find out what removed it, or whether it has another name.",
    State.NO_NODES: "Compare its node selector, affinity and tolerations with the nodes.",
    State.NO_PODS: "Look for a quota, an admission policy or a missing ServiceAccount in its events.",
    State.UNSCHEDULABLE: "Compare the pod's requests, selectors and volume claims with the scheduler's reason.",
    State.REJECTED: "Check which resource node {node} lacks.",
    State.IMAGE_NOT_PULLED: "Check the name of the image, its pull secret, and the access of {node} to the registry.",
    State.VOLUME_MISSING: "Check whether the volume's source is missing, or the pod refers to the wrong one.",
    State.NO_SANDBOX: "Check what the kubelet names: the CNI plugin, free addresses or the runtime of node {node}.",
    State.OUT_OF_MEMORY: "Compare the container's memory limit with what it needs.",
    State.CANNOT_START: "Check the container's command, and what it refers to.",
    State.CRASHING: "Read why it exits.",
    State.INITIALIZING: "Read what it waits for.",
    State.NOT_READY: "Find out why its readiness probe fails.",
    State.UNINITIALIZED: "Check whether the database exists, and whether this node's `--join` list leads to it.",
    State.NO_ROUTING_DAEMON: "Check whether BIRD hangs or has exited. In the second case, the pod's log says why.",
}


def down_by_phase(pod: Pod | DatabasePod, workload: str = "") -> Down:
    """Return a `Down` for an unready pod from its phase alone: NOT_READY if it is Running, otherwise STARTING."""
    problem = Problem(State.NOT_READY if pod.phase == "Running" else State.STARTING)
    return Down(pod.region, "pod", pod.namespace, pod.name, problem, workload, pod.node or "")


def down_finding(subject: str, down: Down, *, symptom_of: str = "") -> Finding:
    """Return the violation of a pod or workload that is down.

    Args:
        subject: the finding's subject: the workload, on its node if it is an agent, and otherwise in its region.
        down: the pod or workload, and the problem that Kubernetes reports for it.
        symptom_of: a requirement whose violation can explain it; used only if the network can cause its state.
    """
    problem = down.problem
    return Finding(
        subject,
        "to be Ready",
        str(replace(down, problem=replace(problem, message=""))),
        cause=problem.quotation or None,
        layer=Layer.AVAILABILITY,
        state=problem.state,
        symptom_of=symptom_of,
        advice=_advice(down),
    )


def restore_replicas(region: str, kind: str, name: str) -> Fix:
    """Return the fix for a workload that has 0 replicas. Kubernetes does not record how many it had."""
    return Fix(FixKind.REPLICAS, f"Unless it was stopped on purpose, scale the {kind} {name} in {region} up again.")


def read_log(region: str, namespace: str, pod: str, container: str) -> Kubectl:
    """Return the command that prints the end of the log of a container's last run.

    With `--all-containers`, kubectl would fail at the first one that has not restarted.
    """
    return Kubectl(region, ("logs", pod, "-c", container, "--previous", "--tail=50"), namespace)


def _advice(down: Down) -> Advice:
    problem = down.problem
    if problem.state is State.ZERO_REPLICAS:
        return restore_replicas(down.region, down.kind, down.name)
    command: Kubectl | None
    if problem.state is State.CRASHING and problem.container:
        command = read_log(down.region, down.namespace, down.name, problem.container)
    elif problem.state is State.NO_ROUTING_DAEMON:
        command = None  # a BIRD that hangs logs nothing, so the requirement's own command asks it
    elif problem.state is State.MISSING:
        command = Kubectl(down.region, ("get", f"{down.kind.lower()}s"), down.namespace)
    elif problem.state is State.INITIALIZING:
        arguments = ("logs", down.name, "--all-containers", "--ignore-errors", "--tail=50")
        command = Kubectl(down.region, arguments, down.namespace)
    else:
        command = Kubectl(down.region, ("describe", down.kind.lower(), down.name), down.namespace)
    return NextCheck(_NEXT_CHECKS.get(problem.state, "Read its events.").format(node=down.node), command)
