"""The lab database's manifests and Patroni configuration."""

import os

import pytest
import yaml

from analysis.core.plan import DatabasePlan
from analysis.facts import COCKROACHDB, POSTGRESQL
from lab import database
from lab.topology import aws_calico, azure_cilium

PAUSE = "pause"
LAB = aws_calico("unit")
PLAN = DatabasePlan(cpu=4000, memory=8 << 30)


def of_kind(objects, kind):
    return {obj["metadata"]["name"]: obj for obj in objects if obj["kind"] == kind}


def test_one_pod_per_worker_with_stable_name():
    region = aws_calico("unit").regions[1]
    pods = of_kind(database.objects(LAB, region, PLAN, PAUSE), "Pod")
    assert {name: pod["spec"]["nodeName"] for name, pod in pods.items()} == {
        f"cockroachdb-{number}": f"us-east-2-node-{number + 2}" for number in range(3)
    }
    assert all(
        (pod["spec"]["hostname"], pod["spec"]["subdomain"]) == (name, "cockroachdb") for name, pod in pods.items()
    )
    assert {pod["metadata"]["namespace"] for pod in pods.values()} == {"us-east-2"}


def test_uses_control_plane_nodes_without_workers():
    region = azure_cilium("unit", nodes=2).regions[0]
    pods = of_kind(database.objects(LAB, region, PLAN, PAUSE), "Pod").values()
    assert [pod["spec"]["nodeName"][-1] for pod in pods] == ["1", "2", "1"]


def test_headless_and_public_services():
    region = aws_calico("unit").regions[0]
    services = of_kind(database.objects(LAB, region, PLAN, PAUSE), "Service")
    headless, public = services["cockroachdb"]["spec"], services["cockroachdb-public"]["spec"]
    assert (headless["clusterIP"], headless["publishNotReadyAddresses"]) == ("None", True)
    assert public["clusterIP"].startswith("172.20.")
    assert {port["name"]: port["port"] for port in headless["ports"]} == {"grpc": 26257, "http": 8080}


def test_resource_requests_follow_plan():
    region = aws_calico("unit").regions[0]

    def resources(plan):
        (stateful_set,) = of_kind(database.objects(LAB, region, plan, PAUSE), "StatefulSet").values()
        (container,) = stateful_set["spec"]["template"]["spec"]["containers"]
        return container["resources"]

    assert resources(PLAN)["requests"] == {"cpu": "4000m", "memory": str(8 << 30)}
    assert resources(DatabasePlan()) == {}


def enabled_database(engine=POSTGRESQL, region=0):
    lab = aws_calico("unit", database=True, engine=engine)
    lab_region = lab.regions[region]
    return lab_region, database.objects(lab, lab_region, lab.plan.database, PAUSE)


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
    umask = os.umask(0o077)  # the import changes it: findings/patroni-import-changes-umask.sh
    from patroni.config import Config

    os.umask(umask)
    (path := tmp_path / "patroni.yaml").write_text(yaml.safe_dump(patroni()))
    effective, configured = Config(str(path)), patroni()["bootstrap"]["dcs"]
    effective.set_dynamic_configuration(dict(configured))
    assert all(effective[name] == configured[name] for name in ("ttl", "loop_wait", "retry_timeout"))
    assert 2 * effective["ttl"] <= aws_calico("unit", database=True).plan.budgets.rto.total_seconds()


@pytest.mark.parametrize("engine", [POSTGRESQL, COCKROACHDB])
def test_runs_as_non_root(engine):
    _, objects = enabled_database(engine)
    for stateful_set in of_kind(objects, "StatefulSet").values():
        assert stateful_set["spec"]["template"]["spec"]["securityContext"]["runAsUser"] == 1000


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


def test_cockroachdb_join_list_and_locality():
    region, objects = enabled_database(engine=COCKROACHDB)
    container = container_of(of_kind(objects, "StatefulSet")["cockroachdb"])
    start = container["command"][-1]
    joined = start.partition("--join=")[2].split()[0].split(",")
    assert len(joined) == len(set(joined)) == 9
    assert "cockroachdb-2.cockroachdb.us-west-1.svc.cluster.local:26257" in joined
    assert f"--locality=region={region.name},zone={region.name}a" in start
    assert "--insecure" not in start
    assert container["readinessProbe"]["httpGet"]["path"] == "/health?ready=1"
    assert "database-store" not in of_kind(objects, "StatefulSet")


def test_cockroachdb_is_initialised_from_one_region_only():
    pods = [name for region in range(3) for name in of_kind(enabled_database(COCKROACHDB, region)[1], "Pod")]
    assert pods == ["cluster-init"]
