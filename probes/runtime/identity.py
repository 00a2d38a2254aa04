"""Identify the clusters of a run and its user, for the header of the reports."""

from contextlib import suppress

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ApiError
from meshproof.model.fleet import ClusterIdentity
from meshproof.probes.runtime.mesh import Mesh

_AUTHENTICATION = "authentication.k8s.io/v1"


def identify_clusters(mesh: Mesh) -> tuple[ClusterIdentity, ...]:
    """Return one identity per region. A failed request leaves its value unset."""
    results = mesh.each_region(_identify)
    return tuple(each if isinstance(each, ClusterIdentity) else ClusterIdentity(region) for region, each in results)


def _identify(cluster: Cluster) -> ClusterIdentity:
    uid = version = user = None
    with suppress(ApiError, KeyError):
        uid = cluster.get("/api/v1/namespaces/kube-system")["metadata"]["uid"]
    with suppress(ApiError, KeyError):
        version = cluster.get("/version")["gitVersion"]
    with suppress(ApiError, KeyError):  # `kubectl auth whoami`: Kubernetes 1.28+, granted by system:basic-user
        review = {"apiVersion": _AUTHENTICATION, "kind": "SelfSubjectReview"}
        user = cluster.create(f"/apis/{_AUTHENTICATION}/selfsubjectreviews", review)["status"]["userInfo"]["username"]
    return ClusterIdentity(cluster.region, cluster.server, uid, version, user)
