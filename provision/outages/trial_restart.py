"""Restart one database pod before its region is killed.

That tries admission, quotas, the image, Secrets and volumes, of which no list of preconditions could predict all.
"""

from dataclasses import replace
from datetime import timedelta

from meshproof.analysis.formation.members import database_of
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import controller_of, list_database_pods
from meshproof.kube.errors import ProbeError
from meshproof.kube.objects import uid_of
from meshproof.logs import ignore_errors
from meshproof.model.fleet import Fleet
from meshproof.polling import poll
from meshproof.provision.connection import connected
from meshproof.provision.outages import OutageError
from meshproof.provision.outages.pods import TargetPods, delete_targets, find_database_pods, wait_for_termination
from meshproof.provision.outages.replicas import is_serving

CREATION_TIMEOUT = timedelta(seconds=60)
"""How long a controller may take to recreate the pod. After that, it is being refused."""


def restart_database_pod(fleet: Fleet, region: str, name: str) -> None:
    """Delete a database pod gracefully, and wait until its successor is Ready.

    Raises:
        OutageError: the pod does not exist, or its successor was not created or not Ready within `budgets.rejoin`.
    """
    members = find_database_pods(fleet.cluster(region), database_of(fleet.plan))
    known = set(map(uid_of, members.pods))
    target = replace(members, pods=tuple(pod for pod in members.pods if pod["metadata"]["name"] == name))
    if not target.pods:
        raise OutageError(f"pod {name} was deleted before its trial restart; no pod was stopped", where=region)
    delete_targets(target)
    wait_for_termination([target])
    with connected(target.handle, OutageError) as api:

        def successors() -> list[KubeObject]:
            return [pod for pod in list_database_pods(api, target.database) if uid_of(pod) not in known]

        pods = poll(successors, within=CREATION_TIMEOUT)
        if pods:
            pods = poll(successors, until=lambda pods: any(map(is_serving, pods)), within=fleet.plan.budgets.rejoin)
        if not pods:
            raise _not_created(api, target)
        if not any(map(is_serving, pods)):
            raise _not_ready(api, target, pods[0], fleet.plan.budgets.rejoin)


def _not_created(api: Cluster, target: TargetPods) -> OutageError:
    (pod,) = target.pods
    kind, name = controller_of(pod)
    kubectl, controller = _kubectl(target), f"{kind.lower()} {name}"
    return OutageError(
        f"pod {pod['metadata']['name']} was not created again after a trial restart; no other pod was stopped",
        where=api.region,
        observed=_last_warning(api, target.namespace, kind, name),
        remedy=f"remove the cause, which `{kubectl} describe {controller}` shows. Its controller then creates the pod, "
        f"at once after `{kubectl} annotate --overwrite {controller} retry=$(date +%s)`",
    )


def _not_ready(api: Cluster, target: TargetPods, pod: KubeObject, within: timedelta) -> OutageError:
    kubectl, name = _kubectl(target), pod["metadata"]["name"]
    return OutageError(
        f"pod {name} was not Ready {within.total_seconds():g} s after a trial restart; no other pod was stopped",
        where=api.region,
        observed=_last_warning(api, target.namespace, "Pod", name),
        remedy=f"remove the cause, which `{kubectl} describe pod {name}` or its log shows. "
        f"If the pod then does not start, run `{kubectl} delete pod {name}`",
    )


def _kubectl(target: TargetPods) -> str:
    return f"kubectl --context {target.handle.context} -n {target.namespace}"


def _last_warning(api: Cluster, namespace: str, kind: str, name: str) -> str:
    """Return the message of an object's latest warning event, or ""."""
    selector = f"type=Warning,involvedObject.kind={kind},involvedObject.name={name}"
    with ignore_errors("reading events", ProbeError):
        if events := api.items(f"/api/v1/namespaces/{namespace}/events", fieldSelector=selector):
            latest = max(events, key=lambda event: event.get("lastTimestamp") or event.get("eventTime") or "")
            return str(latest.get("message", ""))
    return ""
