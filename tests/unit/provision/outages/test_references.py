"""A database pod is not deleted while an object that it needs to start is missing."""

from tests.unit.provision.outages.api_double import PODS


def test_refuses_a_pod_whose_config_map_is_missing(east, outages):
    east[PODS[0]]["spec"]["volumes"].append({"name": "logs", "configMap": {"name": "log-config"}})
    outages.assert_refused("log-config, which does not exist")
