"""The lab database's manifests and Patroni configuration."""

import os
from dataclasses import replace

import pytest
import yaml

from meshproof.lab import database
from meshproof.lab.topology import aws_calico, topology_from_spec
from meshproof.lab.topology import aws_calico as aws_calico_lab
from meshproof.model.plan import DatabasePlan

LAB = aws_calico("unit")
PLAN = DatabasePlan(cpu=4000, memory=8 << 30)


def of_kind(objects, kind):
    return {obj["metadata"]["name"]: obj for obj in objects if obj["kind"] == kind}


def test_volumes_are_spread_over_the_workers():
    lab = aws_calico("unit", nodes=4, database=True)
    volumes = of_kind(database.objects(lab, lab.regions[1], PLAN), "PersistentVolume")
    for number in range(3):
        volume = volumes[name := f"datadir-cockroachdb-{number}"]
        assert volume["metadata"]["labels"] == {"kubernetes.io/hostname": f"us-east-2-node-{number + 2}"}
        assert volume["spec"]["claimRef"] == {"namespace": "us-east-2", "name": name}


def test_headless_and_public_services():
    region = aws_calico("unit").regions[0]
    services = of_kind(database.objects(LAB, region, PLAN), "Service")
    headless, public = services["cockroachdb"]["spec"], services["cockroachdb-public"]["spec"]
    assert (headless["clusterIP"], headless["publishNotReadyAddresses"]) == ("None", True)
    assert public["clusterIP"].startswith("172.20.")
    assert {port["name"]: port["port"] for port in headless["ports"]} == {"grpc": 26257, "http": 8080}


def test_resource_requests_follow_plan():
    region = aws_calico("unit").regions[0]

    def resources(plan):
        (stateful_set,) = of_kind(database.objects(LAB, region, plan), "StatefulSet").values()
        (container,) = stateful_set["spec"]["template"]["spec"]["containers"]
        return container["resources"]

    assert resources(PLAN)["requests"] == {"cpu": "4000m", "memory": str(8 << 30)}
    assert resources(DatabasePlan()) == {}


def enabled_database(region=0):
    lab = aws_calico("unit", database=True)
    lab_region = lab.regions[region]
    return lab_region, database.objects(lab, lab_region, lab.plan.database)


def container_of(stateful_set):
    (container,) = stateful_set["spec"]["template"]["spec"]["containers"]
    return container


def patroni(region=0):
    _, objects = enabled_database(region=region)
    return yaml.safe_load(of_kind(objects, "ConfigMap")["cockroachdb"]["data"]["patroni.yaml"])


def test_patroni_uses_local_dcs_member():
    member = patroni(region=1)
    assert member["name"] == "cockroachdb-0.us-east-2"
    assert member["tags"] == {"region": "us-east-2"}
    assert member["postgresql"]["connect_address"] == "cockroachdb-0.cockroachdb.us-east-2.svc.cluster.local:26257"
    assert member["etcd3"]["hosts"] == ["database-store-0.database-store.us-east-2.svc.cluster.local:2379"]
    assert member["etcd3"]["use_proxies"]


def test_pg_hba_requires_mtls():
    rules = [rule.split() for rule in patroni()["postgresql"]["pg_hba"]]
    remote = [rule for rule in rules if rule[0] != "local"]
    assert {rule[0] for rule in remote} == {"hostssl"}
    assert {rule[4] for rule in remote} == {"cert"}
    assert all(rule[3] == "peer" for rule in rules if rule[0] == "local")
    assert {"auth": "reject"} in patroni()["bootstrap"]["initdb"]


def test_replication_is_strictly_synchronous():
    replication = patroni()["bootstrap"]["dcs"]
    assert (replication["synchronous_mode"], replication["synchronous_mode_strict"]) == (True, True)
    assert replication["synchronous_node_count"] == 1


def test_patroni_timers_are_valid_and_fit_rto(tmp_path):
    umask = os.umask(0o077)  # the import changes it: tests/upstream/patroni-import-changes-umask.sh
    from patroni.config import Config

    os.umask(umask)
    (path := tmp_path / "patroni.yaml").write_text(yaml.safe_dump(patroni()))
    effective, configured = Config(str(path)), patroni()["bootstrap"]["dcs"]
    effective.set_dynamic_configuration(dict(configured))
    assert all(effective[name] == configured[name] for name in ("ttl", "loop_wait", "retry_timeout"))
    assert 2 * effective["ttl"] <= aws_calico("unit", database=True).plan.budgets.rto.total_seconds()


def test_runs_as_non_root():
    _, objects = enabled_database()
    assert (
        of_kind(objects, "StatefulSet")["database-store"]["spec"]["template"]["spec"]["securityContext"]["runAsUser"]
        == 1000
    )
    assert "exec setpriv --reuid=1000 " in database.standin.entry_point()[-1]


def test_dcs_spans_all_regions():
    _, objects = enabled_database()
    dcs = of_kind(objects, "StatefulSet")["database-store"]
    assert dcs["spec"]["template"]["metadata"]["labels"] == {"app": "database-store"}
    (members,) = [argument for argument in container_of(dcs)["args"] if argument.startswith("--initial-cluster=")]
    assert [entry.split("=")[0] for entry in members.partition("=")[2].split(",")] == [
        "us-east-1",
        "us-east-2",
        "us-west-1",
    ]
    assert "--peer-client-cert-auth" in container_of(dcs)["args"]


def test_only_the_first_of_three_pods_can_lead_or_be_synchronous():
    lab = topology_from_spec(replace(aws_calico_lab("three", database=True), database_pods=3).to_spec())
    region = lab.regions[0]
    (files,) = (
        item["data"] for item in database.objects(lab, region, lab.plan.database) if item["kind"] == "ConfigMap"
    )
    members = {name: yaml.safe_load(text) for name, text in files.items()}
    assert list(members) == ["patroni.yaml", "cockroachdb-1.yaml", "cockroachdb-2.yaml"]
    assert [member["name"] for member in members.values()] == [f"cockroachdb-{n}.{region.name}" for n in range(3)]
    assert [{"nofailover", "nosync"} <= member["tags"].keys() for member in members.values()] == [False, True, True]
    with pytest.raises(ValueError, match="1 to 3 database pods"):
        replace(lab, database_pods=4)
