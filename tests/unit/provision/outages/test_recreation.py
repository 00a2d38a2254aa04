"""A database pod is deleted only if it is known to return unchanged and with its data."""

from dataclasses import replace

import pytest

from meshproof.kube.stores import has_ephemeral_store
from meshproof.model.facts import POSTGRESQL
from meshproof.model.fleet import DatabaseAccess, OutageMode
from meshproof.provision.outages import OutageError, OutageRequest
from meshproof.provision.outages.components import plan_database_pod_deletion, plan_pod_deletion
from meshproof.provision.outages.guard import OutageSteps
from meshproof.provision.outages.kubernetes import with_verified_pods
from tests.guards import applied
from tests.unit.provision.outages.api_double import HOSTNAME, NAME, PODS, STORE, node_selector, owned_by
from tests.unit.scenarios.survival.model import EAST

MODES = [OutageMode.PODS, OutageMode.POD_EACH, OutageMode.SHUTDOWN]
DELETED = {"deletionTimestamp": "2026-01-01T00:00:00Z"}
DELETES_CLAIMS = {"persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}}
UNKNOWN = "cannot be located"


@pytest.fixture
def pod(east):
    """The spec of the first pod, with an emptyDir at /scratch."""
    spec = east[PODS[0]]["spec"]
    spec["volumes"].append({"name": "scratch", "emptyDir": {}})
    spec["containers"][1]["volumeMounts"].append({"name": "scratch", "mountPath": "/scratch/"})
    return spec


def started(*args, **variables):
    return {"command": None, "args": list(args), "env": [{"name": k, "value": v} for k, v in variables.items()]}


def script(text, **variables):
    return started("shell", "-ecx", text, **variables)


@pytest.mark.parametrize(
    ("container", "message"),
    [
        ({"volumeMounts": []}, "on no volume"),
        ({"workingDir": "/scratch"}, "on the emptyDir volume scratch"),
        (started("start", f"--store={STORE}", "--store=/scratch/1"), "on the emptyDir"),
        (started("start", "--store=type=mem,size=1GiB"), "in memory"),
        (started("start", f"--store={STORE}-2"), "on no volume"),
        (started("start", f"--store={STORE}/../other"), "on no volume"),
        (started("start", "--wal-failover=path=/scratch/wal"), "on the emptyDir"),
        (started("start", "--store=$(STORE)", STORE="/scratch"), "on the emptyDir"),
        (started("start", "$(FLAG)", FLAG="--store=/scratch"), "on the emptyDir"),
        (started("start", COCKROACH_WAL_FAILOVER="path=/scratch/wal"), "on the emptyDir"),
        (script("export COCKROACH_WAL_FAILOVER=path=/scratch; cockroach start"), UNKNOWN),
        (script("cockroach start --unencrypted-localhost-http $FLAGS"), UNKNOWN),
        (script("cockroach start --insecure$FLAGS"), UNKNOWN),
        (started("start", "--store=$(STORE)"), UNKNOWN),
        (started("start", f"--store={STORE}/$(POD_UID)"), UNKNOWN),
        (started("start", "-s/scratch"), UNKNOWN),
        (started("/scripts/run.sh"), UNKNOWN),
        (started("/scripts/run.sh", "cockroach", "start"), UNKNOWN),
        (started("/scripts/run.sh", "sh", "-c", "cockroach start"), UNKNOWN),
        (started("sh", "/scripts/run.sh", "cockroach", "start"), UNKNOWN),
        (script("exec cockroach start $FLAGS"), UNKNOWN),
        (script("DIR=/scratch; cockroach start --store=$DIR", DIR=STORE), UNKNOWN),
        (script("set -e # strict\ncd /scratch\nexec cockroach start"), UNKNOWN),
        (script(f"rm -rf {STORE}/*; exec cockroach start"), UNKNOWN),
        (script("if [ -e a ]; then cockroach start; else cockroach start -s /scratch; fi"), UNKNOWN),
        (script("cockroach start --store='"), UNKNOWN),
        ({"volumeMounts": [{"name": "data", "mountPath": STORE, "subPathExpr": "$(POD_UID)"}]}, UNKNOWN),
    ],
)
def test_refuses_a_store_that_is_not_known_to_be_on_a_claim(pod, outages, container, message):
    pod["containers"][1] |= container
    outages.assert_refused(message)


@pytest.mark.parametrize(
    "container",
    [
        {},
        started("start", "-s", "cockroach-data", "--wal-failover=among-stores"),
        started("tini", "--", "/cockroach/cockroach", "start", f"--store=attrs=ssd,path={STORE}/,size=90%"),
        started("start", "--store=$(STORE)", STORE=STORE),
        script("ulimit -n 65536\nexport A=b; exec /cockroach/cockroach.sh start --store ${DIR}", DIR=STORE),
    ],
)
def test_names_the_claim_of_each_store(pod, outages, container):
    pod["containers"][1] |= container
    assert [text for topic, text in outages.dry_run() if topic == "Store"] == [
        f"{EAST}/{NAME}-{n}: {STORE} is on claim data-{n}, bound to the local volume volume-{n}" for n in range(3)
    ]


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("source", ["emptyDir", "ephemeral", "csi", "hostPath", "sourceOfTheFuture"])
def test_refuses_every_other_volume(pod, outages, mode, source):
    pod["volumes"][0] = {"name": "data", source: {"path": "/mnt"}}
    outages.assert_refused(f"on the {source} volume data", mode)


@pytest.mark.parametrize(("source", "ephemeral"), [("emptyDir", True), ("persistentVolumeClaim", False)])
def test_a_wrapper_script_without_any_durable_volume(servers, east, pod, source, ephemeral):
    pod["containers"][1] |= started("/wrapper.sh")
    pod["volumes"][0] = {"name": "data", source: {}}
    assert has_ephemeral_store(east[PODS[0]], servers.plan.database) is ephemeral


def test_accepts_a_host_path_on_the_one_node_that_the_pod_selects(pod, outages):
    pod["nodeSelector"] = {HOSTNAME: "node-0"}
    pod["volumes"][0] = {"name": "data", "emptyDir": {}}
    outages.assert_refused("emptyDir")
    pod["volumes"][0] = {"name": "data", "hostPath": {"path": "/mnt"}}
    assert "/mnt of node node-0" in outages.dry_run()[1].text


@pytest.mark.parametrize("storage", ["local", "local csi", "hostPath"])
def test_refuses_a_local_disk_that_karpenter_would_delete_with_the_empty_node(east, pod, outages, storage):
    node = east["node-0"]["metadata"]
    node["labels"]["karpenter.sh/nodepool"] = "default"
    if storage == "local csi":
        on_node = {"matchExpressions": [{"key": "topology.topolvm.io/node", "operator": "In", "values": ["node-0"]}]}
        east["volume-0"]["spec"] = {"csi": {}, "nodeAffinity": {"required": {"nodeSelectorTerms": [on_node]}}}
    if storage == "hostPath":
        pod["nodeSelector"], pod["volumes"][0] = {HOSTNAME: "node-0"}, {"name": "data", "hostPath": {"path": "/mnt"}}
    outages.assert_refused("Karpenter may delete")
    node["annotations"] = {"karpenter.sh/do-not-disrupt": "true"}
    outages.dry_run()


@pytest.mark.parametrize(
    ("provider_id", "autoscaler_pod", "refused"),
    [
        ("aws:///us-east-1a/i-0", False, True),
        ("gce://project/zone/node-0", False, True),
        ("k3s://node-0", True, True),
        ("k3s://node-0", False, False),
        ("", False, False),
    ],
)
def test_refuses_a_local_disk_that_cluster_autoscaler_may_delete(east, outages, provider_id, autoscaler_pod, refused):
    east["node-0"]["spec"]["providerID"] = provider_id
    if autoscaler_pod:
        east.add_pod("kube-system", "cluster-autoscaler-5d8f-x2", {"labels": {}}, {})
    if refused:
        annotation = "cluster-autoscaler.kubernetes.io/scale-down-disabled"
        outages.assert_refused(f"(?s)Cluster Autoscaler may delete.*kubectl annotate node node-0 {annotation}=true")
        for node in east.names("nodes"):
            east[node]["metadata"]["annotations"] = {annotation: "true"}
    assert "the local volume" in outages.dry_run()[1].text


def test_a_label_that_only_has_the_name_of_the_node_does_not_pin_a_local_volume(east, outages):
    in_pool = {"matchExpressions": [{"key": "pool", "operator": "In", "values": ["node-0"]}]}
    east["volume-0"]["spec"] = {"local": {}, "nodeAffinity": {"required": {"nodeSelectorTerms": [in_pool]}}}
    outages.assert_refused("not known to have the same data")


def test_the_stand_in_names_its_directory(servers, pod, outages):
    servers.plan = replace(servers.plan, database=replace(servers.plan.database, engine=POSTGRESQL))
    outages.assert_refused(UNKNOWN)
    pod["containers"][1] |= started(PATRONI_POSTGRESQL_DATA_DIR=f"{STORE}/$(POD_UID)")
    outages.assert_refused(UNKNOWN, OutageMode.SHUTDOWN)
    pod["containers"][1] |= started(PATRONI_POSTGRESQL_DATA_DIR=f"{STORE}/pgdata")
    assert "pgdata is on claim data-0" in outages.dry_run(OutageMode.SHUTDOWN)[0].text


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize(
    ("name", "section", "change", "message"),
    [
        (NAME, "status", {"updateRevision": "c"}, "another template"),
        (NAME, "metadata", {"generation": 3}, "another template"),
        (NAME, "metadata", DELETED, "not be recreated"),
        (NAME, "spec", {"ordinals": {"start": 1}}, "not be recreated"),
        (PODS[0], "metadata", owned_by(""), "not be recreated"),
        ("data-0", "metadata", DELETED, "lose their data"),
        ("data-0", "metadata", {"name": "other"}, "'data-0' is absent"),
        ("data-0", "metadata", owned_by("Pod"), "lose their data"),
        ("data-0", "status", {"phase": "Lost"}, "lose their data"),
        ("volume-0", "metadata", DELETED, "lose their data"),
        ("volume-0", "spec", {"nodeAffinity": {}}, "same data on every node"),
        ("volume-0", "spec", {"nodeAffinity": {"required": node_selector("a", "b")}}, "same data on every node"),
        ("node-0", "spec", {"unschedulable": True}, "is cordoned"),
        ("node-0", "spec", {"taints": [{"key": "karpenter.sh/disrupted"}]}, "being removed"),
        ("node-0", "spec", {"taints": [{"key": "disk-pressure", "effect": "NoSchedule"}]}, "disk-pressure:NoSchedule"),
        ("node-0", "status", {"conditions": [{"type": "Ready", "status": "Unknown"}]}, "Ready=Unknown"),
        (PODS[0], "spec", {"nodeSelector": {"pool": "old"}}, "not be scheduled"),
        (
            PODS[0],
            "spec",
            {"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": node_selector("old")}}},
            "not be scheduled",
        ),
    ],
)
def test_refuses_pods_that_might_not_return_as_they_were(east, outages, mode, name, section, change, message):
    east[name][section].update(change)
    outages.assert_refused(message, mode)


def test_accepts_a_dedicated_node_and_a_csi_volume(east, pod, outages):
    east["node-0"]["spec"]["taints"] = pod["tolerations"] = [{"key": "database", "effect": "NoSchedule"}]
    pod["affinity"] = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": node_selector("node-0")}}
    east["volume-0"]["spec"] = {"csi": {"driver": "ebs.csi.aws.com"}}
    east["node-0"]["metadata"]["labels"]["karpenter.sh/nodepool"] = "default"
    east["node-1"]["spec"]["providerID"], east["volume-1"]["spec"] = "aws:///us-east-1a/i-1", east["volume-0"]["spec"]
    assert "the csi volume" in outages.dry_run()[1].text


@pytest.mark.parametrize("tag", ["", ":latest", ":latest-v25.2", ":stable", ":v25.2"])
@pytest.mark.parametrize(
    "remedy", [{"image": "db:v25.2.3"}, {"image": "db:latest@sha256:0a"}, {"imagePullPolicy": "IfNotPresent"}]
)
def test_refuses_an_image_that_a_restart_could_upgrade(pod, outages, tag, remedy):
    pod["containers"][1] |= {"image": f"registry.example.net:5000/db{tag}", "imagePullPolicy": "Always"}
    outages.assert_refused("another release")
    pod["containers"][1] |= remedy
    outages.dry_run()


def test_refuses_only_the_scale_down_if_that_deletes_the_claims(east, outages):
    east.edit(**DELETES_CLAIMS)
    outages.assert_refused("whenScaled: Delete")
    outages.begin(OutageMode.SHUTDOWN)
    assert east.log == [f"deleted {PODS[0]}"]


@pytest.mark.parametrize("mode", MODES)
def test_refuses_a_claim_that_is_deleted_while_the_database_is_examined(east, outages, mode):
    with pytest.raises(OutageError, match="has been deleted"):
        outages.begin(mode, lambda: east["data-0"]["metadata"].update(DELETED))
    assert east.log == []


@pytest.mark.parametrize(
    "plan",
    [
        lambda fleet, _: plan_database_pod_deletion(fleet, EAST),
        lambda fleet, pod: plan_pod_deletion(fleet.cluster(EAST), [pod], grace_seconds=0),
        lambda fleet, _: with_verified_pods(fleet, lambda _: OutageSteps((), pytest.fail))(
            OutageRequest(OutageMode.POWER, (EAST,))
        ),
    ],
)
def test_other_disruptions_verify_their_pods_too(servers, east, plan):
    fleet = replace(servers.fleet("runner"), database=DatabaseAccess("root", "ca.crt"))
    east[PODS[0]]["metadata"].update(owned_by(""))
    with pytest.raises(OutageError, match="no controller"), applied(fleet, "", lambda: plan(fleet, east[PODS[0]])):
        pass
    assert east.log == []


def test_only_the_idle_pods_of_a_lab_need_no_store(servers, pod):
    pod["containers"][1] |= started("/pause")
    attached = servers.fleet("runner")
    plan_database_pod_deletion(replace(attached, provider="lab", capabilities=frozenset()), EAST).verify_targets()
    for fleet in (replace(attached, provider="lab"), replace(attached, capabilities=frozenset())):
        with pytest.raises(OutageError, match=UNKNOWN):
            plan_database_pod_deletion(fleet, EAST).verify_targets()
