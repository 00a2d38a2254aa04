"""Find the network policies that select a cluster's database pods."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from http import HTTPStatus
from ipaddress import IPv4Address
from itertools import product

from meshproof.analysis.drift.kinds import BUILT_IN_POLICIES
from meshproof.analysis.policy.model import Direction, Endpoint, EndpointKind, Engine, EngineOptions, PolicySnapshot
from meshproof.analysis.policy.read import CILIUM_GROUP, KUBERNETES_GROUP, ApiObject, snapshot_from
from meshproof.analysis.policy.selection import selected_directions
from meshproof.cli.draft.survey import Survey, labels_of
from meshproof.kube.cluster import KubeObject
from meshproof.kube.errors import suppress_status
from meshproof.probes.runtime.cni_api import SERVED_GROUP, STORED_GROUP, served_groups, with_stored_metadata

_KINDS = (
    *((kind.versions[0], kind.resource, kind.name) for kind in BUILT_IN_POLICIES),
    (f"{STORED_GROUP}/v1", "globalnetworkpolicies", "GlobalNetworkPolicy"),
    (f"{STORED_GROUP}/v1", "networkpolicies", "NetworkPolicy"),
    (f"{SERVED_GROUP}/v3", "globalnetworkpolicies", "GlobalNetworkPolicy"),
    (f"{SERVED_GROUP}/v3", "networkpolicies", "NetworkPolicy"),
    (f"{CILIUM_GROUP}/v2", "ciliumclusterwidenetworkpolicies", "CiliumClusterwideNetworkPolicy"),
    (f"{CILIUM_GROUP}/v2", "ciliumnetworkpolicies", "CiliumNetworkPolicy"),
)
_NAMESPACED = ("NetworkPolicy", "CiliumNetworkPolicy")
_ENGINES = {STORED_GROUP: Engine.CALICO, SERVED_GROUP: Engine.CALICO, CILIUM_GROUP: Engine.CILIUM}

_ANY_ADDRESS = IPv4Address("192.0.2.2")
"""A placeholder for a pod's address. No policy selects by address, and a pending pod has none."""


@dataclass(frozen=True)
class ClusterPolicies:
    """A cluster's network policies that are cluster-wide or in the database's namespace.

    Attributes:
        matches: pairs of one policy, as a snapshot, and a database pod that the policy selects.
    """

    objects: tuple[KubeObject, ...]
    matches: tuple[tuple[PolicySnapshot, Endpoint], ...] = ()

    @property
    def directions(self) -> set[Direction]:
        """The directions, ingress or egress, for which some network policy selects a database pod."""
        return {direction for match in self.matches for direction in _directions(*match)}

    def selects_by(self, key: str) -> bool:
        """Return whether some network policy selects a database pod only as long as the pod has the label `key`."""
        for snapshot, pod in self.matches:
            others = {name: value for name, value in pod.labels.items() if name != key}
            if not _directions(snapshot, replace(pod, labels=others)):
                return True
        return False


def read_cluster_policies(survey: Survey) -> ClusterPolicies:
    """Read a cluster's network policies, and find those that select database pods. A failed read adds a problem."""
    cluster, namespace = survey.context, survey.members[0]["metadata"]["namespace"]
    objects = tuple(_list_policies(survey, namespace))
    if not objects:
        return ClusterPolicies(())
    namespaces = {(cluster, name): labels for name, labels in _list_labels(survey, "namespaces")}
    accounts = {
        (cluster, namespace, name): labels
        for name, labels in _list_labels(survey, f"namespaces/{namespace}/serviceaccounts")
    }
    mesh_name = survey.region.get("cluster_name", survey.region["name"]).value
    options = EngineOptions(cluster_names={cluster: mesh_name})
    snapshots = []
    for document in objects:
        policy = ApiObject(cluster, document)
        engine = _ENGINES.get(policy.group, Engine.KUBERNETES)
        snapshots.append(
            snapshot_from(engine, [policy], namespaces=namespaces, service_accounts=accounts, options=options)
        )
    pods = [_endpoint(cluster, pod) for pod in survey.members]
    return ClusterPolicies(objects, tuple(pair for pair in product(snapshots, pods) if _directions(*pair)))


def _directions(snapshot: PolicySnapshot, pod: Endpoint) -> frozenset[Direction]:
    return selected_directions(snapshot, snapshot.policies[0], pod)


def _endpoint(cluster: str, pod: KubeObject) -> Endpoint:
    return Endpoint(
        name=pod["metadata"]["name"],
        kind=EndpointKind.POD,
        address=_ANY_ADDRESS,
        cluster=cluster,
        namespace=pod["metadata"]["namespace"],
        service_account=pod["spec"].get("serviceAccountName", "default"),
        labels=labels_of(pod),
    )


def _list_policies(survey: Survey, namespace: str) -> Iterator[KubeObject]:
    served = {KUBERNETES_GROUP}
    with survey.reading("network policies"):  # RBAC also denies reading a kind that is not served
        served |= served_groups(survey.cluster)
    if STORED_GROUP in served:  # Calico's API server has the same policies, and needs permissions for their tiers
        served.discard(SERVED_GROUP)
    for version, plural, kind in _KINDS:
        if version.partition("/")[0] not in served:
            continue
        with survey.reading("network policies"), suppress_status(HTTPStatus.NOT_FOUND):
            for item in _list_kind(survey, version, plural, namespace if kind in _NAMESPACED else ""):
                yield with_stored_metadata(item) | {"apiVersion": version, "kind": kind}


def _list_kind(survey: Survey, version: str, plural: str, namespace: str) -> list[KubeObject]:
    """List the objects of a kind in `namespace`, which is "" for a cluster-scoped kind.

    If permitted, all namespaces are listed and then filtered, because `read_policies` reuses that cached list.
    """
    if not namespace:
        return survey.cluster.items(f"/apis/{version}/{plural}")
    with suppress_status(HTTPStatus.FORBIDDEN):
        items = survey.cluster.items(f"/apis/{version}/{plural}")
        return [item for item in items if item["metadata"]["namespace"] == namespace]
    return survey.cluster.items(f"/apis/{version}/namespaces/{namespace}/{plural}")


def _list_labels(survey: Survey, collection: str) -> Iterator[tuple[str, dict[str, str]]]:
    with survey.reading("the labels that network policies can select"):
        for item in survey.cluster.items(f"/api/v1/{collection}"):
            yield item["metadata"]["name"], labels_of(item)
