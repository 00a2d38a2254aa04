"""The identity of a cluster is read as far as the API server allows."""

from unittest.mock import Mock

import pytest

from meshproof.kube.errors import ApiError
from meshproof.model.fleet import ClusterIdentity
from meshproof.probes.preflight import identify_clusters


@pytest.mark.parametrize(
    ("review", "user"),
    [({"status": {"userInfo": {"username": "auditor"}}}, "auditor"), (ApiError("east", "POST", 404, ""), None)],
)
def test_failed_request_leaves_only_its_value_unset(review, user):
    objects = {"/api/v1/namespaces/kube-system": {"metadata": {"uid": "17d7"}}, "/version": {"gitVersion": "v1.31.4"}}
    cluster = Mock(region="east", server="https://east", get=objects.get, create=Mock(side_effect=[review]))
    mesh = Mock(each_region=lambda task: [("east", task(cluster)), ("west", ApiError("west", "GET", 0, ""))])
    east = ClusterIdentity("east", "https://east", "17d7", "v1.31.4", user)
    assert identify_clusters(mesh) == (east, ClusterIdentity("west"))
