"""Learn from the kubelets' events that a running pod's Secret or ConfigMap has gone, without reading that object.

A kubelet refreshes such volumes about once a minute. If that fails, it retries with a growing delay, and records the
event FailedMount each time. The event outlives a repair by an hour, so it counts only while it is still repeated.
"""

import re
from collections.abc import Callable, Collection, Iterator
from datetime import UTC, datetime, timedelta
from functools import cache, partial

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.pod_status import last_seen, warning_events
from meshproof.kube.references import Workload
from meshproof.model.facts import Presence, Reference
from meshproof.polling import poll

MAX_BACKOFF = timedelta(minutes=2, seconds=2)
"""The kubelet's longest delay between two attempts at a volume. The delay doubles until then."""

EVENT_BURST, EVENT_INTERVAL = 25, timedelta(minutes=5)
"""A kubelet sends this many events about a pod, and then one in each interval."""

SLACK = timedelta(seconds=15)
POLL_INTERVAL = timedelta(seconds=5)


class FailedMounts:
    """The volumes that a cluster's kubelets have failed to mount since the time `since`."""

    def __init__(self, cluster: Cluster, since: datetime, is_cancelled: Callable[[], bool]) -> None:
        self._events_in = cache(partial(warning_events, cluster))
        self._since = since
        self._is_cancelled = is_cancelled

    def missing(self, workload: Workload, references: Collection[Reference]) -> dict[Reference, Presence]:
        """Return those of a workload's `references` that are reported as missing.

        If the last report is too old, this waits until it is repeated or overdue, which can take seven minutes. The
        result proves nothing about the others: a kubelet refreshes neither variables nor immutable objects.
        """
        mounted = [reference for reference in references if reference.volume]
        uids = {pod["metadata"]["uid"] for pod in workload.pods}

        def reports() -> list[tuple[Reference, Presence, KubeObject]]:
            events = self._events_in(workload.namespace) if mounted else []
            own = (event for event in events if event["involvedObject"].get("uid") in uids)
            return [(*found, event) for event in own for found in _named_by(event, mounted)]

        def current() -> dict[Reference, Presence]:
            return {reference: state for reference, state, event in reports() if last_seen(event) >= self._since}

        def is_decided() -> bool:
            self._events_in.cache_clear()
            return bool(current()) or self._is_cancelled()

        due = max((_next_due(event) for *_, event in reports()), default=self._since)
        if not current() and (remaining := due - datetime.now(UTC)) > timedelta():
            poll(is_decided, within=remaining, wait=POLL_INTERVAL)
        return current()


def _named_by(event: KubeObject, references: Collection[Reference]) -> Iterator[tuple[Reference, Presence]]:
    message = (event.get("message") or "") if event.get("reason") == "FailedMount" else ""
    keys = re.findall(r"references non-existent (secret|config) key: ([\w.-]+)", message)
    for reference in references:
        kind = reference.kind.lower()
        if f'{kind} "{reference.name}" not found' in message:
            yield reference, Presence.MISSING
        elif f'volume "{reference.volume}"' in message and (kind.removesuffix("map"), reference.key) in keys:
            # The message names no object, and a projected volume can have this key from several.
            alike = (other for other in references if (other.kind, other.volume) == (reference.kind, reference.volume))
            if sum(other.key == reference.key for other in alike) == 1:
                yield reference, Presence.LACKS_KEY


def _next_due(event: KubeObject) -> datetime:
    """Return the time by which the kubelet repeats an event whose cause persists."""
    last = last_seen(event)
    if (event.get("count") or 1) >= EVENT_BURST:
        return last + EVENT_INTERVAL + MAX_BACKOFF + SLACK
    first = last_seen({"lastTimestamp": event.get("firstTimestamp")})
    return last + min(last - first, MAX_BACKOFF) + SLACK
