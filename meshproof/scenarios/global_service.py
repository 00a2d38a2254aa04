"""Create a global (Cilium) or federated (Calico) Service and observe changes to its backends."""

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.formatting import pluralize
from meshproof.model.verdict import GapReason
from meshproof.probes.messages import BatchSpec
from meshproof.probes.observers.cni import global_service_kind
from meshproof.probes.observers.control_plane.global_service import (
    TIMEOUT_S,
    GlobalTestService,
    connection_errors,
    create_global_service,
    delete_global_service,
)
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import column, run_operation
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.deploy import TCP_PORT
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.scenarios.pod_churn import Condition, PodChurn


class GlobalServiceScenario:
    """A Service with the same name in every cluster, backed by probe pods."""

    def __init__(self, clusters: Clusters, probe_set: ProbeSet, churn: PodChurn) -> None:
        self._clusters = clusters
        self._probe_set = probe_set
        self._churn = churn
        self._service = GlobalTestService(global_service_kind(clusters.fleet.plan.cni))

    def create(self, region: str) -> bool:
        """Create the Service, backed by `PodChurn`'s temporary pods in `region` and the run's probe pods elsewhere.

        Return whether this succeeded in every cluster. Failures are recorded as gaps.
        """
        run_labels = {region: self._churn.run}
        self._service = create_global_service(self._clusters, self._probe_set, self._service.kind, run_labels)
        for gap in self._service.gaps:
            self._churn.record_gap(gap.region, gap.subject, gap.as_error())
        return not self._service.gaps

    def regions_lacking_listeners(self) -> list[str]:
        """Return the regions in which the Service may select a probe pod whose listeners did not start."""
        return sorted({gap.region for gap in self._probe_set.gaps if gap.node and gap.reason is GapReason.UNOBSERVED})

    def has_backend(self, pod: ProbePod) -> Condition:
        """Return a condition to test at a probe pod: that pod's node lists `pod` as a backend of the Service."""

        def condition(cluster: Cluster, observer: ProbePod) -> tuple[bool, str]:
            backends = self._service.backends(cluster, observer)
            return pod.address in backends, f"{pluralize(len(backends), 'backend')} listed"

        return condition

    def loses_connections(self, pod: ProbePod) -> Condition:
        """Return a condition: some connections to the Service fail, as they do while a dead `pod` is a backend.

        The batch of connections is large enough to hit `pod` if it is still a backend.
        A failure counts only if every other backend answers directly; otherwise the condition raises ProbeError.
        """
        backends = (*self._churn.probe_pods(on_host=False, outside=pod.region), pod)

        def condition(cluster: Cluster, observer: ProbePod) -> tuple[bool, str]:
            operation = ops.probe(batches=[self._service.connections(observer, backends)])
            (batch,) = run_operation(cluster, observer, operation)["batches"]
            lost = connection_errors(batch)
            if lost:
                self._require_other_backends(cluster, observer, pod)
            return bool(lost), f"{len(lost)} of {batch['count']}: {lost[0]}" if lost else ""

        return condition

    def _require_other_backends(self, cluster: Cluster, observer: ProbePod, pod: ProbePod) -> None:
        """Raise ProbeError unless every Service backend except `pod` answers a direct connection from `observer`.

        Readiness does not prove this: a Ready probe pod may lack its listeners.
        """
        addresses = sorted(address for address in self._service.backends(cluster, observer) if address != pod.address)
        if not addresses:
            return
        control = BatchSpec(
            kind="tcp", targets=[(str(address), TCP_PORT, "") for address in addresses], timeout=TIMEOUT_S
        )
        (batch,) = run_operation(cluster, observer, ops.probe(batches=[control]))["batches"]
        for address, answer in zip(addresses, column(batch, "answer"), strict=True):
            if not answer:
                raise ProbeError(f"control failed: the backend {address} does not answer a direct connection either")

    def close(self) -> None:
        """Delete the Service from every cluster."""
        delete_global_service(self._clusters, self._service)
