"""What refuses a cloud outage, and the order of its requests. tests/clouds runs the real boto3 and az."""

import time
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from meshproof.model.fleet import OutageMode
from meshproof.provision.cloud import ec2
from meshproof.provision.cloud.azure import Az
from meshproof.provision.cloud.tags import OUTAGES_TAG
from meshproof.provision.outages import OutageError, OutageRequest
from meshproof.provision.outages.aws import AwsOutages
from meshproof.provision.outages.azure import AzureOutages
from tests.topologies import aws_calico

PLAN = aws_calico("prod", regions=2).plan
LOST, OTHER = (region.name for region in PLAN.regions)
ADDRESSES = [str(PLAN.regions[0].node_cidrs[0][10 + number]) for number in range(PLAN.regions[0].node_count)]
POWER, ISOLATION = OutageMode.POWER, OutageMode.ISOLATION


class Aws:
    def __init__(self, patch):
        self.outages = AwsOutages(PLAN, "1")
        self.account, self.denied, self.token, self.changes = "1", "", None, []
        self.state = {"Name": "running"}
        common = {"InstanceType": "m5", "SubnetId": "a", "State": self.state}
        self.nodes = [{"InstanceId": address, "PrivateIpAddress": address, **common} for address in ADDRESSES]
        self.type = {"InstanceStorageSupported": False}
        self.acl = {"NetworkAclId": "acl", "Associations": [{"SubnetId": "a"}], "Entries": []}
        patch.setattr(ec2.Ec2, "_send", self.send)
        patch.setattr(ec2, "_session", lambda: SimpleNamespace(get_credentials=lambda: self))

    def send(self, _service, operation, parameters):
        if parameters.get("DryRun"):
            raise ec2.AwsError(
                operation, "UnauthorizedOperation" if operation == self.denied else "DryRunOperation", ""
            )
        if not operation.startswith(("describe", "get")):
            self.changes.append(operation)
        match operation:
            case "stop_instances":
                assert (parameters["Force"], parameters["SkipOsShutdown"]) == (True, True), "not a power failure"
                self.state["Name"] = "stopped"
            case "start_instances":
                self.state["Name"] = "running"
            case "create_tags":
                self.acl["Tags"] = parameters["Tags"]
            case "create_network_acl_entry":
                self.acl["Entries"].append(parameters)
            case "delete_network_acl_entry":
                self.acl["Entries"] = [
                    entry for entry in self.acl["Entries"] if not parameters.items() <= entry.items()
                ]
        described = {
            "Reservations": [{"Instances": self.nodes}],
            "InstanceTypes": [self.type],
            "NetworkAcls": [
                self.acl,
                {"NetworkAclId": "of-others", "Associations": [{"SubnetId": "c"}], "Entries": []},
            ],
        }
        return {"Account": self.account, "Arn": "arn", **described}


class Azure:
    def __init__(self, patch):
        self.outages = AzureOutages(PLAN, "1")
        self.denied, self.expires, self.changes = [], time.time() + 3600, []
        tags = {"tags": {OUTAGES_TAG: PLAN.name}}
        self.nodes = [
            {"id": address, "location": LOST, "powerState": "VM running", "privateIps": address, **tags}
            for address in ADDRESSES
        ]
        self.vnets = []
        for region, peer in ((OTHER, LOST), (LOST, OTHER)):
            self.end = {"id": f"/group/providers/network/vnets/{region}/peerings/{peer}", "name": peer}
            self.end |= {"peeringState": "Connected", "remoteVirtualNetwork": {"id": peer}}
            self.vnets.append({"id": region, "location": region, "virtualNetworkPeerings": [self.end], **tags})
        patch.setattr(Az, "__call__", self.run)

    def run(self, *words):
        match words:
            case ["vm", "list"]:
                return self.nodes
            case ["vm", "show", *_, name]:
                return next(node for node in self.nodes if node["id"] == name)
            case ["network", "vnet", "list"]:
                return self.vnets
            case ["rest", *_]:
                return {"value": [{"actions": ["*"], "notActions": self.denied}]}
            case ["account", *_]:
                return self.expires
            case ["network", "vnet", "peering", verb, *_]:
                self.end["peeringState"] = "Connected" if verb == "create" else None
                return self.changes.append(verb)
            case ["tag", *_]:
                return self.changes.append(f"{words[5]} tags")
        return self.changes.append(words[1])


@pytest.fixture
def cloud(request, monkeypatch, tmp_path):
    monkeypatch.setenv("MESHPROOF_HOME", str(tmp_path))
    return request.param(monkeypatch)


def verified(cloud, mode):
    steps = cloud.outages.planners[mode](OutageRequest(mode, (LOST,)))
    steps.verify_rollback(datetime.now(UTC))
    return steps


@pytest.mark.parametrize(
    ("cloud", "mode", "changes"),
    [
        (Aws, POWER, ["create_tags", "stop_instances", "start_instances", "delete_tags"]),
        (Aws, ISOLATION, ["create_tags", "create_network_acl_entry", "delete_network_acl_entry", "delete_tags"]),
        (Azure, POWER, ["Merge tags", "stop", "start", "Delete tags"]),
        (Azure, ISOLATION, ["Merge tags", "delete", "create", "Delete tags"]),
    ],
    indirect=["cloud"],
)
def test_the_tags_outlast_the_outage(cloud, mode, changes):
    steps = verified(cloud, mode)
    steps.inject()
    steps.rollbacks[0].apply()
    assert list(dict.fromkeys(cloud.changes)) == changes


@pytest.mark.parametrize(
    ("cloud", "mode", "change", "message"),
    [
        (Aws, POWER, lambda c: vars(c).update(account="2"), "another account"),
        (Aws, POWER, lambda c: vars(c).update(token=True), "could expire"),
        (Aws, POWER, lambda c: vars(c).update(denied="start_instances"), "permission denied"),
        (Aws, POWER, lambda c: vars(c).update(denied="delete_tags"), "permission denied"),
        (Aws, POWER, lambda c: c.nodes.pop(), f"(?s)do not match.*{ADDRESSES[0]}"),
        (Aws, POWER, lambda c: c.nodes[0].update(PrivateIpAddress="192.0.2.1"), "do not match"),
        (Aws, POWER, lambda c: c.nodes[0].update(InstanceLifecycle="spot"), "Spot"),
        (Aws, POWER, lambda c: c.nodes[0].update(Tags=[{"Key": "aws:autoscaling:groupName", "Value": ""}]), "Auto"),
        (Aws, POWER, lambda c: c.type.update(InstanceStorageSupported=True), "instance store"),
        (Aws, POWER, lambda c: c.type.clear(), "instance store"),
        (Aws, ISOLATION, lambda c: vars(c).update(denied="delete_network_acl_entry"), "permission denied"),
        (Aws, ISOLATION, lambda c: vars(c).update(denied="delete_tags"), "permission denied"),
        (Aws, ISOLATION, lambda c: c.acl["Associations"].append({"SubnetId": "b"}), "also serves"),
        (Aws, ISOLATION, lambda c: c.acl["Entries"].append({"RuleNumber": 1}), "not free"),
        (Azure, POWER, lambda c: c.nodes[0].update(tags={OUTAGES_TAG: "staging"}), "do not match"),
        (Azure, POWER, lambda c: c.nodes[0].update(powerState="VM stopped"), "do not match"),
        (Azure, POWER, lambda c: c.denied.append("*/start/action"), "would be denied"),
        (Azure, POWER, lambda c: vars(c).update(expires=None), "could expire"),
        (Azure, ISOLATION, lambda c: c.end.update(peeringState="Initiated"), "(?s)cannot identify.*Initiated"),
        (Azure, ISOLATION, lambda c: c.end.update(useRemoteGateways=True), "remote gateway"),
        (Azure, ISOLATION, lambda c: c.end.update(peerCompleteVnets=False), "single subnets"),
    ],
    indirect=["cloud"],
)
def test_refusals(cloud, mode, change, message):
    change(cloud)
    with pytest.raises(OutageError, match=message):
        verified(cloud, mode)
    assert cloud.changes == []


@pytest.mark.parametrize("cloud", [Aws], indirect=True)
def test_an_entry_that_has_taken_a_rule_number_stays(cloud):
    steps = verified(cloud, ISOLATION)
    steps.inject()
    assert {entry["CidrBlock"] for entry in cloud.acl["Entries"]} == set(map(str, PLAN.region(OTHER).node_cidrs))
    cloud.acl["Entries"][0] = foreign = cloud.acl["Entries"][0] | {"CidrBlock": "192.0.2.0/24"}
    steps.rollbacks[0].apply()
    assert cloud.acl["Entries"] == [foreign]


@pytest.mark.parametrize("cloud", [Aws], indirect=True)
@pytest.mark.parametrize("mode", [POWER, ISOLATION])
def test_the_tags_give_the_rollback(cloud, mode):
    steps = verified(cloud, mode)
    steps.inject()
    assert cloud.outages.recorded_rollbacks(mode, LOST)[0] == steps.rollbacks[0]


@pytest.mark.parametrize("cloud", [Azure], indirect=True)
@pytest.mark.parametrize(("state", "changes"), [("Connected", []), ("Disconnected", ["delete", "create"])])
def test_only_a_broken_peering_is_recreated(cloud, state, changes):
    (rollback,) = verified(cloud, ISOLATION).rollbacks
    cloud.end["peeringState"] = state
    rollback.apply()
    assert [change for change in cloud.changes if "tags" not in change] == changes


@pytest.mark.parametrize("cloud", [Azure], indirect=True)
def test_a_peering_that_is_still_being_deleted_is_not_restored(cloud):
    (rollback,) = verified(cloud, ISOLATION).rollbacks
    cloud.end["provisioningState"] = "Deleting"
    assert not rollback._restore(cloud.run)


@pytest.mark.parametrize("cloud", [Azure], indirect=True)
def test_the_tags_give_both_ends_of_a_peering(cloud):
    (rollback,) = verified(cloud, ISOLATION).rollbacks
    for vnet in cloud.vnets:
        vnet["tags"] = vnet["tags"] | rollback.tags[f"/group/providers/network/vnets/{vnet['id']}"]
    assert len(cloud.outages.recorded_rollbacks(ISOLATION, LOST)[0].ends) == 2


@pytest.mark.parametrize("cloud", [Azure], indirect=True)
def test_a_peering_with_a_hub_is_no_part_of_the_outage(cloud):
    for vnet in cloud.vnets:
        vnet["virtualNetworkPeerings"].append(cloud.end | {"name": "hub", "remoteVirtualNetwork": {"id": "hub"}})
    (rollback,) = verified(cloud, ISOLATION).rollbacks
    assert [end["name"] for end in rollback.ends] == [OTHER, LOST]
