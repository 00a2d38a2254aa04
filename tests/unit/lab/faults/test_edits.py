"""The wrong edits of one field that `make draw --edits` draws from."""

import pytest

from tests.trials.faults.edits import list_edits, merged

CASES = {
    "number": ({"port": 53}, [{"port": 52}]),
    "zero": ({"replicas": 0}, [{"replicas": 1}]),
    "number in a string": ({"cluster-id": "3"}, [{"cluster-id": "2"}]),
    "switch": ({"disabled": True}, [{"disabled": False}]),
    "switch in a string": ({"enabled": "false"}, [{"enabled": "true"}]),
    "mode": ({"ipipMode": "Always"}, [{"ipipMode": "Never"}]),
    "name": ({"app": "us-east-1"}, [{"app": "us-eastt-1"}]),
    "address": ({"peerIP": "10.1.1.10"}, [{"peerIP": "10.1.1.106"}]),
    "network": ({"cidr": "192.168.64.0/18"}, [{"cidr": "100.96.0.0/18"}]),
    "selector": (
        {"selector": 'app == "db" && zone == "west"'},
        [{"selector": 'app == "dbb" && zone == "west"'}, {"selector": 'app == "db" && zone == "westt"'}],
    ),
    "text": (
        {"Corefile": "a.svc.local:53 {\n forward . 172.21.0.10\n}"},
        [
            {"Corefile": "a.svc.locall:53 {\n forward . 172.21.0.10\n}"},
            {"Corefile": "a.svc.local:52 {\n forward . 172.21.0.10\n}"},
            {"Corefile": "a.svc.local:53 {\n forward . 172.21.0.106\n}"},
        ],
    ),
    "list": (
        {"ports": [{"port": 53, "protocol": "UDP"}, 8080]},
        [
            {"ports": [8080]},
            {"ports": [{"port": 52, "protocol": "UDP"}, 8080]},
            {"ports": [{"port": 53, "protocol": "TCP"}, 8080]},
            {"ports": [{"port": 53, "protocol": "UDP"}]},
            {"ports": [{"port": 53, "protocol": "UDP"}, 8079]},
        ],
    ),
    "nothing": ({"mode": "", "resources": {}, "limit": None}, []),
}


@pytest.mark.parametrize(("spec", "edited"), CASES.values(), ids=CASES)
def test_each_edit_changes_one_field(spec, edited):
    manifest = {"metadata": {"name": "a"}, "spec": spec, "status": {"replicas": 1}}
    assert [merged(manifest, edit.patch) for edit in list_edits(manifest)] == [manifest | {"spec": s} for s in edited]


def test_an_edit_names_its_field_and_both_values():
    edits = list_edits({"spec": {"ports": [{"targetPort": 53}]}})
    assert list(map(str, edits)) == [
        "spec.ports[0]: {'targetPort': 53} -> removed",
        "spec.ports[0].targetPort: 53 -> 52",
    ]
