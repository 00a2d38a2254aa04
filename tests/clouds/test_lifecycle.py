"""The commands plan, up, status, down and reap, against the cloud doubles."""

import json
import shutil
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from meshproof.lab.topology import TOPOLOGIES
from meshproof.model.verdict import Outcome
from meshproof.provision.cloud.clients import query_cloud
from meshproof.provision.errors import ProvisionError
from tests.clouds.arm_double import DISK, GROUP, PUBLIC_IP, VM
from tests.clouds.double import AZ_HOME, ApiFault
from tests.unit.analysis.underlay.cloud_world import verdicts, world_of

aws_only = pytest.mark.parametrize("cloud", ["aws"])
LONG_AGO = "2001-01-01T00:00:00Z"


def test_up_creates_what_plan_shows_and_down_leaves_nothing(site, monkeypatch):
    monkeypatch.setenv("PATH", str(AZ_HOME / "bin"), prepend=":")  # once without the fork server
    site.use_full_sample()
    site.double.grant("provision")
    assert "an hour" in site.provision("plan")
    assert not site.double.used

    site.provision("up")
    site.assert_complete()
    status, state = json.loads(site.provision("status", "--json")), site.pipeline.state
    assert {(r["tags"]["meshproof-run"], r["tags"]["meshproof-expires"]) for r in status["resources"]} == {
        (status["run"], status["expires"])
    }
    assert len({node["address"] for node in status["nodes"]}) == site.pipeline.node_count
    for node in status["nodes"]:
        pinned = (state.path / "host-keys" / f"{node['region']}.{node['name']}").read_text()
        assert pinned == f"{node['name']} {site.double.host_key(node['name'])}\n"
    assert (state.path.stat().st_mode & 0o777, state.identity_file.stat().st_mode & 0o777) == (0o700, 0o600)

    site.double.changes.clear()
    site.provision("up")
    assert site.double.changes == []

    assert "nothing is left" in site.provision("down")
    assert not site.double.inventory()
    assert {path.name for path in state.path.iterdir()} <= {"logs", "lock", ".gitignore"}
    assert "nothing to remove" in site.provision("down")
    assert "absent" in site.provision("status")


def test_provisioned_vpcs_conform_despite_unrelated_vpc_with_same_cidr(site, cloud):
    site.double.grant("provision")
    site.use_full_sample()
    site.double.add_foreign_network({})
    site.provision("up")
    plan = site.pipeline.plan
    networks = query_cloud(cloud, plan.regions, provisioned=plan.name)
    judged = verdicts(replace(world_of(TOPOLOGIES[plan.profile]("demo")), plan=plan, networks=networks))
    assert {name: verdict for name, verdict in judged.items() if verdict.outcome is not Outcome.MET} == {}


def test_without_local_state_up_refuses_and_down_needs_force(site):
    site.provision("up")
    shutil.rmtree(site.pipeline.state.path)
    assert "its keys are not in" in site.provision("up", status=4)
    assert "nothing was deleted" in site.provision("down", status=4)
    site.assert_complete()
    site.provision("down", "--force")
    assert not site.double.inventory()


@aws_only
def test_down_keeps_another_run_of_the_same_name(site):
    site.provision("up")
    run = site.pipeline.state.read_run()
    other = replace(run, id="0badcafe")
    site.double.add_foreign_network(other.tags | {"Name": other.name})
    error = site.provision("down", status=4)
    assert ("run 0badcafe has this name" in error, f"only run {run.id} was deleted" in error) == (True, True)
    assert site.double.inventory() == {"vpc": 1}


def test_reap_and_down_delete_only_managed_resources(site):
    other = {"meshproof-environment": "other"}
    for tags in (
        {},
        {"meshproof-outages": site.name},
        {"meshproof-run": "a", "meshproof-expires": LONG_AGO},
        {"meshproof-environment": site.name, "meshproof-expires": LONG_AGO},
        other | {"Name": "meshproof-other-b", "meshproof-run": "b", "meshproof-expires": "never"},
        other | {"Name": "meshproof-other-c", "meshproof-run": "c", "meshproof-expires": "2999-01-01T00:00:00Z"},
    ):
        site.double.add_foreign_network(tags)
    foreign = site.double.inventory()
    site.provision("up")
    both = site.double.inventory()

    site.double.add_foreign_network(
        other | {"Name": "meshproof-other-d", "meshproof-run": "d", "meshproof-expires": LONG_AGO}
    )
    assert site.provision("reap", "--dry-run").count("would delete") == 1
    assert site.provision("reap").count("deleted") == 1
    assert site.double.inventory() == both

    site.pipeline.reap(datetime.now(UTC) + timedelta(hours=5))
    assert site.double.inventory() == foreign
    site.provision("down")
    assert site.double.inventory() == foreign


@aws_only
def test_rejects_changed_layout_or_location(site):
    site.provision("up")
    site.edit("regions", 0, "node_count", to=3)
    assert "cannot change" in site.provision("up", status=4)
    site.edit("regions", 2, "name", to="us-west-2")
    assert "provisioned elsewhere" in site.provision("down", status=4)


@aws_only
def test_rejects_concurrent_provisioning(site):
    with site.pipeline.state.locked():
        assert "another process" in site.provision("up", status=4)


def test_down_stops_the_bill_despite_obstacles_using_every_permission(site, cloud):
    site.double.grant("provision")
    site.provision("up")
    if cloud == "aws":
        _repair_drift(site)
        _down_with_protected_instance(site)
    else:
        _down_with_foreign_resource(site)
    site.provision("down")
    assert not site.double.inventory()
    assert site.double.used == site.double.granted


@pytest.mark.parametrize("cloud", ["azure"])
@pytest.mark.usefixtures("no_quota_checks")
def test_down_keeps_foreign_resources_that_inherit_tags_or_are_attached(site):
    site.provision("up")
    [group] = site.double.all(GROUP)
    inherited, attached = {"tags": group["tags"]}, {"managedBy": site.double.all(VM)[0]["id"]}
    foreign = [
        site.double.put(f"{group['id']}/providers/{name}", body | {"location": "eastus"})["id"]
        for name, body in (
            ("Microsoft.Storage/storageAccounts/backups", inherited),
            (f"{PUBLIC_IP}/bastion", inherited),
            (f"{DISK}/data", attached),
        )
    ]
    error = site.provision("down", status=4)
    assert all(resource_id in error and resource_id.lower() in site.double.store for resource_id in foreign)
    assert [site.double.inventory()[kind] for kind in (VM, DISK, PUBLIC_IP)] == [0, 1, 1]


@pytest.mark.usefixtures("no_quota_checks")
def test_down_and_reap_keep_resources_with_copies_of_our_tags(site, cloud):
    site.provision("up")
    own = site.double.inventory()
    tags = site.pipeline.state.read_run().tags | {"Name": "analytics"}
    site.double.add_foreign_network(tags)
    if cloud == "aws":
        site.double.regions["us-east-1"].create_volume(500, "us-east-1a").add_tags(tags)
    foreign = site.double.inventory() - own
    site.provision("down")
    site.pipeline.reap(datetime.now(UTC) + timedelta(hours=5))
    assert foreign
    assert site.double.inventory() == foreign


@pytest.mark.parametrize("cloud", ["azure"])
@pytest.mark.usefixtures("no_quota_checks")
def test_down_keeps_a_group_that_it_cannot_read_completely(site):
    site.provision("up")
    [group] = site.double.all(GROUP)
    foreign = site.double.put(f"{group['id']}/providers/Microsoft.Storage/storageAccounts/backups", {})
    site.double.is_reader = False
    assert "assign the Reader role" in site.provision("down", status=4)
    assert foreign["id"].lower() in site.double.store
    assert not site.double.inventory().keys() & {VM, PUBLIC_IP, DISK}


def _down_with_protected_instance(site):
    site.double.faults = [ApiFault("east-1 TerminateInstances", "OperationNotPermitted")]
    [protected], [other] = map(site.double.instances, ("us-east-1", "us-east-2"))
    for device in other.block_device_mapping.values():
        device.delete_on_termination = False
    expected = f"STILL BILLED: the volume and address of {protected.id}, which is stopped"
    assert expected in site.provision("down", status=4)
    assert site.double.inventory()["volume"] == 1
    assert (site.double.inventory()["instance"], site.double.stopped()) == (1, {"us-east-1": 1})
    site.double.faults = []


def _down_with_foreign_resource(site):
    """First with a lock on one VM, then without. The foreign resource is removed afterwards."""
    [group] = site.double.all(GROUP)
    foreign = site.double.put(f"{group['id']}/providers/Microsoft.Storage/storageAccounts/backups", {})
    site.double.all(VM)[0]["properties"]["storageProfile"]["osDisk"]["deleteOption"] = "Detach"
    site.double.faults = [ApiFault("DELETE .*/virtualMachines/westus", "ScopeLocked", 409)]
    assert "STILL BILLED: disks/westus-node-1, publicIPAddresses/westus-node-1\n" in site.provision("down", status=4)
    assert (site.double.inventory()[VM], site.double.stopped()) == (1, {"westus": 1})
    site.double.faults = []
    with pytest.raises(ProvisionError, match=r"(?s)addresses are deleted.*storageAccounts/backups"):
        site.pipeline.reap(datetime.now(UTC) + timedelta(hours=5))
    assert not site.double.inventory().keys() & {VM, PUBLIC_IP, DISK}
    del site.double.store[foreign["id"].lower()]


def _repair_drift(site):
    """A stopped and a terminated instance, a deleted peering, and an administrator with a new address."""
    backend = site.double.regions["us-east-1"]
    site.double.instances("us-east-2")[0].stop()
    site.double.instances("us-east-1")[0].terminate()
    site.double.after("us-east-1", "TerminateInstances", {})
    backend.delete_vpc_peering_connection(next(iter(backend.vpc_pcxs)))
    site.edit("underlay", "administrators", to=["198.51.100.21/32"])
    site.provision("up")
    site.assert_complete()
    assert not site.double.stopped()
    groups = str(query_cloud("aws", site.pipeline.plan.regions).security_groups)
    assert ("198.51.100.20" in groups, "198.51.100.21" in groups) == (False, True)
