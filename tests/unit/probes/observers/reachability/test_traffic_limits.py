"""Read the annotations that limit the traffic of a database pod."""

from unittest.mock import Mock

import pytest

from meshproof.probes.observers import database_pods
from tests.topologies import aws_calico


@pytest.mark.parametrize(
    ("key", "is_limit"),
    [
        ("kubernetes.io/ingress-bandwidth", True),
        ("kubernetes.io/egress-bandwidth", True),
        ("qos.projectcalico.org/ingressMaxConnections", True),
        ("qos.projectcalico.org/egressPacketRate", True),
        ("qos.projectcalico.org/dscp", False),
    ],
)
def test_limits_are_read(key, is_limit, monkeypatch):
    pod = {
        "metadata": {"name": "db-0", "annotations": {key: "5"}},
        "spec": {"containers": [{"name": "db", "image": "db"}]},
    }
    monkeypatch.setattr(database_pods, "list_database_pods", lambda *_: [pod])
    [member] = database_pods.list_members(Mock(region="us-east-1"), aws_calico("demo").plan.database)
    assert member.traffic_limits == ((f"{key}: 5",) if is_limit else ())
