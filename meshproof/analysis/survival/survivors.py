"""Notice that a pod of a surviving region goes away during an outage. One more loss can cost the quorum."""

from collections.abc import Iterable, Sequence

from meshproof.model.facts import DatabasePod, PodSample


def lost_survivor(survivors: Iterable[DatabasePod], samples: Sequence[PodSample], *, must_be_ready: bool) -> str:
    """Describe the first of the pods that its region's latest sample shows as gone, or return "".

    Args:
        survivors: the pods that the outage leaves, as they were before it.
        samples: those since the outage began, in order.
        must_be_ready: the outage itself gives a survivor no reason to fail its readiness probe.
    """
    latest = {sample.region: sample for sample in samples}
    for before in survivors:
        if before.region not in latest:
            continue
        subject = f"the surviving pod {before.region}/{before.name}"
        now = next((pod for pod in latest[before.region].pods if pod.uid == before.uid), None)
        if now is None or now.terminating:
            return f"{subject} was deleted"
        if now.restarts > before.restarts:
            return f"{subject} has restarted"
        if must_be_ready and not now.ready:
            return f"{subject} is not Ready"
    return ""
