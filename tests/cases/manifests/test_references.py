"""Objects that a running pod needs only at its next start, from the API through the observer to the last screen."""

import shutil
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from http import HTTPStatus

import pytest

from meshproof.judge.checks import all_checks, call_check
from meshproof.kube.errors import ApiError
from meshproof.kube.references import list_config_maps
from meshproof.model.facts import Inventory
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.tier import Tier
from meshproof.probes.observers.inventory import read_service
from meshproof.probes.observers.observer import families
from meshproof.probes.observers.references import observe_references
from meshproof.probes.runtime.permissions import DatabaseNames, RbacScope
from meshproof.storage.facts import facts_file, read_facts, write_facts
from meshproof.storage.serialization import to_json
from tests.cases.harness import ROOT
from tests.cases.manifests.fake_cluster import merged
from tests.cases.manifests.test_manifest_cases import BASE, fake_mesh
from tests.cases.replays import replay_in_process

pytestmark = pytest.mark.slow

HEALTHY = ROOT / "tests/cases/real_faults"
NODE_SECRET, SETTINGS, ACCOUNT = (
    "Secret <ns>/cockroachdb.node",
    "ConfigMap <ns>/settings",
    "ServiceAccount <ns>/cockroachdb",
)
CERTS = {"name": "certs", "secret": {"secretName": "cockroachdb.node"}}
CONFIG = {"name": "config", "configMap": {"name": "settings"}}
GONE = 'MountVolume.SetUp failed for volume "certs" : secret "cockroachdb.node" not found'
NEW_RULES = ("configmaps", "serviceaccounts", "persistentvolumeclaims", "priorityclasses", "runtimeclasses")


def mounts(*volumes):
    return {"volumeMounts": [{"name": volume["name"], "mountPath": f"/{volume['name']}"} for volume in volumes]}


def design(objects=None, *, container=None, **spec):
    """The base case with this pod template. `objects` is a patch to the cluster east."""
    database = {"name": "cockroachdb", "image": "cockroachdb/cockroach:v25.2.0"}
    containers = [database | mounts(*spec.get("volumes", ())) | (container or {})]
    common = {
        "StatefulSet <ns>/cockroachdb": {"spec": {"template": {"spec": {"containers": containers} | spec}}},
        SETTINGS: {"data": {"text": "hunter2"}, "binaryData": {"binary": ""}},
        ACCOUNT: {},
        "PriorityClass database": {},
        "RuntimeClass database": {},
    }
    return merged(BASE, {"objects": common}) | {"only_in": {"east": {"objects": objects or {}}}}


class Run:
    """Gathers and judges the references. East's API answers with `errors`, by resource, and has the `events`."""

    def __init__(self, case, tier=Tier.SECRETS, errors=None, events=lambda: ()):
        self.plan, self.mesh, (self.east, *_) = fake_mesh(case)
        self.mesh.fleet = replace(
            Fleet(self.plan, "attach", self.mesh.fleet.clusters, frozenset(Capability)), tier=tier
        )
        self.requests, items = [], self.east.items

        def answer(path, **query):
            self.requests.append(resource := path.rpartition("/")[2])
            if status := (errors or {}).get(resource):
                raise ApiError("east", path, status, "refused")
            if resource == "events":
                about = {"involvedObject": {"uid": self.object("Pod", "cockroachdb-0")["metadata"]["uid"]}}
                return [about | event for event in events()]
            return items(path, **query)

        self.east.items = answer

    def object(self, kind, name):
        return next(item for item in self.east.objects if (item["kind"], item["metadata"]["name"]) == (kind, name))

    def verdict(self, requirement="DB-FORM-004"):
        inputs = {"references": observe_references(self.mesh, None), "fleet": self.mesh.fleet}
        (check,) = (
            check for check in all_checks() if check.requirement == requirement and "references" in check.inputs
        )
        return call_check(check.function, inputs.get)


def variable(kind, name, key, **more):
    return {"container": {"env": [{"name": "A", "valueFrom": {kind: {"name": name, "key": key, **more}}}]}}


def projected(kind, name, key, **more):
    source = {kind: {"name": name, "items": [{"key": key, "path": "file"}], **more}}
    return {"volumes": [{"name": "certs", "projected": {"sources": [source]}}]}


NEEDS = [
    (NODE_SECRET, {"volumes": [CERTS]}),
    (NODE_SECRET, projected("secret", "cockroachdb.node", "node.key")),
    (NODE_SECRET, variable("secretKeyRef", "cockroachdb.node", "ca.crt")),
    (NODE_SECRET, {"initContainers": [{"name": "init", "envFrom": [{"secretRef": {"name": "cockroachdb.node"}}]}]}),
    (NODE_SECRET, {"volumes": [{"name": "v", "csi": {"nodePublishSecretRef": {"name": "cockroachdb.node"}}}]}),
    (SETTINGS, {"volumes": [CONFIG]}),
    (SETTINGS, projected("configMap", "settings", "binary")),
    (SETTINGS, variable("configMapKeyRef", "settings", "text")),
    (SETTINGS, {"container": {"envFrom": [{"configMapRef": {"name": "settings"}}]}}),
    (ACCOUNT, {}),
    ("PriorityClass database", {"priorityClassName": "database"}),
    ("RuntimeClass database", {"runtimeClassName": "database"}),
]


@pytest.mark.parametrize(("needed", "spec"), NEEDS)
def test_a_missing_object_is_one_violation(needed, spec):
    healthy = Run(design(**spec)).verdict()
    assert (healthy.outcome.value, healthy.remarks) == ("met", ())
    (finding,) = Run(design({needed: None}, **spec)).verdict().violations
    assert finding.subject == f"east: {needed.replace('<ns>', 'east')}"
    assert finding.observed.startswith("does not exist")


@pytest.mark.parametrize(
    ("refer", "kind", "name"),
    [
        (projected, "secret", "cockroachdb.node"),
        (projected, "configMap", "settings"),
        (variable, "secretKeyRef", "cockroachdb.node"),
        (variable, "configMapKeyRef", "settings"),
    ],
)
def test_a_missing_key_is_a_violation_unless_it_is_optional(refer, kind, name):
    assert "has no key other" in Run(design(**refer(kind, name, "other"))).verdict().observed
    for source in (name, "absent"):
        assert Run(design(**refer(kind, source, "other", optional=True))).verdict().outcome.value == "met"


def test_objects_that_no_start_depends_on_are_ignored():
    spec = projected("configMap", "kube-root-ca.crt", "ca.crt") | {"imagePullSecrets": [{"name": "absent"}]}
    assert Run(design(**spec, priorityClassName="system-node-critical")).verdict().outcome.value == "met"


@pytest.mark.parametrize("claim", ["datadir", ""], ids=["chart and guide", "operator"])
def test_a_claim_template_replaces_the_volume_of_its_name(claim):
    verdict = Run(design(volumes=[{"name": "datadir", "persistentVolumeClaim": {"claimName": claim}}])).verdict()
    assert (verdict.outcome.value, verdict.remarks) == ("met", ())


@pytest.mark.parametrize(
    ("volume", "outcome"), [(CERTS, "met"), ({"name": "v", "persistentVolumeClaim": {"claimName": "gone"}}, "violated")]
)
def test_of_the_volumes_that_no_container_mounts_only_claims_count(volume, outcome):
    run = Run(design({NODE_SECRET: None}, volumes=[volume], container=mounts()))
    assert run.verdict().outcome.value == outcome


def test_a_volume_that_only_an_init_container_mounts_counts():
    spec = {"volumes": [CERTS], "initContainers": [{"name": "copy"} | mounts(CERTS)]}
    assert Run(design({NODE_SECRET: None}, container=mounts(), **spec)).verdict().outcome.value == "violated"


def with_typha_in_config_map(value):
    source = {"configMapKeyRef": {"name": "calico-config", "key": "typha_service_name"}}
    container = {"name": "a", "env": [{"name": "FELIX_TYPHAK8SSERVICENAME", "valueFrom": source}]}
    objects = {
        "Deployment kube-system/calico-node": {
            "spec": {"replicas": 1, "template": {"spec": {"containers": [container]}}}
        },
        "ConfigMap kube-system/calico-config": {"data": {"typha_service_name": value}},
    }
    return Run(design(objects), Tier.PROBES)


@pytest.mark.parametrize(
    ("value", "missing"),
    [("calico-typha", ["east: Service kube-system/calico-typha"]), ("kube-dns", []), ("none", []), ("", [])],
)
def test_the_service_of_typha_may_be_named_in_a_config_map(value, missing):
    verdict = with_typha_in_config_map(value).verdict("MESH-CP-001")
    assert ([finding.subject for finding in verdict.violations], verdict.remarks) == (missing, ())


def test_a_forbidden_config_map_leaves_the_service_of_typha_unverified():
    run = with_typha_in_config_map("calico-typha")
    get = run.east.get

    def refuse(path):
        if path.endswith("/calico-config"):
            raise ApiError("east", path, HTTPStatus.FORBIDDEN, "refused")
        return get(path)

    run.east.get = refuse
    verdict = run.verdict("MESH-CP-001")
    assert verdict.outcome.value == "met"
    assert "ConfigMap kube-system/calico-config" in verdict.remarks[0]


def test_a_deleted_claim_that_its_pod_still_holds_is_a_violation():
    run = Run(design(), Tier.PROBES)
    run.object("PersistentVolumeClaim", "datadir-cockroachdb-1")["metadata"]["deletionTimestamp"] = (
        "2027-01-01T00:00:00Z"
    )
    assert "PersistentVolumeClaim east/datadir-cockroachdb-1: is being deleted" in run.verdict().observed


@pytest.mark.parametrize(("errors", "outcome"), [({}, "met"), ({"statefulsets": HTTPStatus.FORBIDDEN}, "violated")])
def test_the_template_decides_and_else_the_pod(errors, outcome):
    run = Run(design(), errors=errors)
    spec, old = run.object("Pod", "cockroachdb-0")["spec"], {"name": "old", "configMap": {"name": "pruned"}}
    spec.update(volumes=[old], containers=[spec["containers"][0] | mounts(old)])
    assert run.verdict().outcome.value == outcome


def test_a_workload_that_is_down_is_left_to_the_check_of_its_pods():
    run = Run(design({NODE_SECRET: None}, volumes=[CERTS]))
    for number in range(3):
        run.object("Pod", f"cockroachdb-{number}")["status"]["conditions"] = []
    assert run.verdict().outcome.value == "met"


@pytest.mark.parametrize(
    ("requirement", "name", "spec", "missing"),
    [
        ("NET-DNS-004", "coredns", {"serviceAccountName": "coredns"}, "ServiceAccount kube-system/coredns"),
        (
            "MESH-CP-001",
            "calico-typha",
            {"volumes": [CONFIG], "containers": [{"name": "a"} | mounts(CONFIG)]},
            "ConfigMap kube-system/settings",
        ),
        (
            "MESH-CP-001",
            "calico-node",
            {"containers": [{"name": "a", "env": [{"name": "FELIX_TYPHAK8SSERVICENAME", "value": "calico-typha"}]}]},
            "Service kube-system/calico-typha",
        ),
    ],
)
def test_dns_and_the_cni_are_covered(requirement, name, spec, missing):
    workload = {"spec": {"replicas": 1, "template": {"spec": spec}}}
    verdict = Run(design({f"Deployment kube-system/{name}": workload}), Tier.PROBES).verdict(requirement)
    assert verdict.observed.startswith(f"east: {missing}: does not exist")


@pytest.mark.parametrize(("tier", "outcome"), [(Tier.READ_ONLY, "violated"), (Tier.PROBES, "met")])
def test_a_lost_corefile_is_reported_here_only_without_the_probes_of_dns(tier, outcome):
    assert Run(design({"ConfigMap kube-system/coredns": None}), tier).verdict("NET-DNS-004").outcome.value == outcome


def test_the_default_tier_neither_gets_nor_asks_for_secrets():
    run = Run(design({NODE_SECRET: None}, volumes=[CERTS, CONFIG]), Tier.PROBES)
    verdict = run.verdict()
    assert (verdict.outcome.value, "secrets" in run.requests) == ("met", False)
    assert "Secret east/cockroachdb.node" in verdict.remarks[0]
    names = DatabaseNames(needed_config_maps=list_config_maps(run.east, run.plan))
    rules = list(families()["references"].rbac(RbacScope(run.mesh.fleet, "east", "kube-system", names)))
    assert all(rule.optional and rule.resource != "secrets" for rule in rules)
    assert [rule.name for rule in rules if rule.resource == "configmaps"] == ["settings", "coredns"]


@pytest.mark.parametrize(
    ("status", "outcome"), [(HTTPStatus.FORBIDDEN, "met"), (HTTPStatus.BAD_GATEWAY, "inconclusive")]
)
def test_the_roles_of_an_earlier_release_suffice(status, outcome):
    case = design(volumes=[CERTS, CONFIG], priorityClassName="database")
    assert Run(case, Tier.PROBES, dict.fromkeys(NEW_RULES, status)).verdict().outcome.value == outcome


def test_the_facts_have_no_content():
    assert "hunter2" not in to_json(observe_references(Run(design(volumes=[CONFIG])).mesh, None))


def failed_mount(seconds_ago, message=GONE, count=12, **more):
    last = datetime.now(UTC) - timedelta(seconds=seconds_ago)
    times = {"firstTimestamp": (last - timedelta(minutes=9)).isoformat(), "lastTimestamp": last.isoformat()}
    return {"reason": "FailedMount", "message": message, "count": count, **times, **more}


@pytest.mark.parametrize(
    ("event", "observed"),
    [
        ({}, "does not exist"),
        (
            {"message": 'failed for volume "certs" : references non-existent secret key: node.key'},
            "has no key node.key",
        ),
        ({"message": 'failed for volume "other" : references non-existent secret key: node.key'}, "conform"),
        ({"message": 'failed for volume "certs" : secret "cockroachdb.node.old" not found'}, "conform"),
        ({"message": 'failed for volume "certs" : failed to sync secret cache: timed out'}, "conform"),
        ({"involvedObject": {"uid": "of a predecessor"}}, "conform"),
    ],
)
def test_the_kubelet_shows_the_default_tier_what_is_missing(event, observed):
    case = design(**projected("secret", "cockroachdb.node", "node.key"))
    assert observed in Run(case, Tier.PROBES, events=lambda: [failed_mount(0, **event)]).verdict().observed


@pytest.mark.usefixtures("fake_clock")
@pytest.mark.parametrize(
    ("seconds_ago", "count", "later", "outcome"),
    [
        (60, 12, 0, "violated"),
        (60, 12, 60, "met"),  # the Secret has been restored
        (300, 40, 0, "violated"),  # the kubelet now withholds most events
        (300, 12, 0, "met"),  # it is overdue, so the run does not wait
    ],
)
def test_an_event_from_before_the_run_counts_only_if_it_is_repeated(seconds_ago, count, later, outcome):
    ages = iter([seconds_ago] * 3)
    run = Run(design(volumes=[CERTS]), Tier.PROBES, events=lambda: [failed_mount(next(ages, later), count=count)])
    assert run.verdict().outcome.value == outcome


def test_an_object_that_was_read_overrules_an_event():
    assert Run(design(volumes=[CERTS]), events=lambda: [failed_mount(0)]).verdict().outcome.value == "met"


def copy_of(name, tmp_path):
    return shutil.copytree(HEALTHY / name, tmp_path / "recording", ignore=shutil.ignore_patterns("manifest.json"))


def replay(run, tmp_path, exit_code):
    """Replay a healthy recording of the default tier with the references of `run`."""
    recording, references = copy_of("calico-probes-healthy", tmp_path), observe_references(run.mesh, None)
    workloads = tuple(replace(found, region="us-east-1") for found in references.database if found.region == "east")
    write_facts(facts_file(recording / "facts", "references"), replace(references, database=workloads, dns=()))
    return replay_in_process(recording, tmp_path / "reports", exit_code)


def test_a_deleted_secret_fails_a_default_run(tmp_path):
    report = replay(Run(design(volumes=[CERTS]), Tier.PROBES, events=lambda: [failed_mount(0)]), tmp_path, 1)
    assert report["root_cause"]["requirement"] == "DB-FORM-004"
    assert "needs Secret east/cockroachdb.node, which does not exist" in " ".join(" ".join(report["screen"]).split())


def test_a_deleted_service_of_the_kvstore_fails_a_default_run(tmp_path):
    recording = copy_of("cilium-probes-healthy", tmp_path)
    inventory = read_facts(path := facts_file(recording / "facts", "inventory"), Inventory)
    deleted = next(service for service in inventory.services if service.name == "clustermesh-apiserver")
    write_facts(path, replace(inventory, services=tuple(other for other in inventory.services if other != deleted)))
    report = replay_in_process(recording, tmp_path / "reports")
    assert report["root_cause"]["requirement"] == "NET-ROUTE-007"
    assert f"{deleted.region}: Service clustermesh-apiserver not found" in " ".join(" ".join(report["screen"]).split())


@pytest.mark.parametrize(
    ("app", "target", "cause"),
    [
        ("clustermesh-apisever", 2379, "spec.selector is k8s-app=clustermesh-apisever"),
        ("clustermesh-apiserver", 2380, "spec.ports has the targetPort 2380"),
        ("clustermesh-apiserver", "etcd", ""),
        ("clustermesh-apiserver", None, ""),
    ],
)
def test_the_service_of_the_kvstore_must_lead_to_etcd(app, target, cause, tmp_path):
    recording = copy_of("cilium-probes-healthy", tmp_path)
    inventory = read_facts(path := facts_file(recording / "facts", "inventory"), Inventory)
    old = next(service for service in inventory.services if service.name == "clustermesh-apiserver")
    port = {"port": 2379, "nodePort": old.node_ports[0], "targetPort": target}
    spec = {"type": old.kind, "clusterIP": str(old.cluster_ip), "selector": {"k8s-app": app}, "ports": [port]}
    new = read_service(old.region, {"metadata": {"name": old.name, "namespace": old.namespace}, "spec": spec})
    write_facts(path, replace(inventory, services=tuple(new if each == old else each for each in inventory.services)))
    report = replay_in_process(recording, tmp_path / "reports", 1 if cause else 0)
    screen = " ".join(" ".join(report["screen"]).split())
    assert (f"Service clustermesh-apiserver in {old.region}: {cause}" in screen) == bool(cause)


@pytest.mark.parametrize(
    ("tier", "errors", "unseen"),
    [
        (Tier.SECRETS, {}, ""),
        (Tier.PROBES, {}, "Secrets and "),
        (Tier.PROBES, dict.fromkeys(NEW_RULES, HTTPStatus.FORBIDDEN), "Secrets, ConfigMaps, other objects and "),
    ],
)
def test_the_answer_on_survival_names_what_was_not_seen(tier, errors, unseen, tmp_path):
    report = replay(Run(design(volumes=[CERTS, CONFIG]), tier, errors), tmp_path, 0)
    sentence = f"any region's loss; not verified for a restart: {unseen}new BGP connections"
    assert sentence in " ".join(" ".join(report["screen"]).split())


def test_a_recording_without_references_passes_with_that_limit(tmp_path):
    report = replay_in_process(HEALTHY / "cilium-probes-healthy", tmp_path, 0)
    survival = next(answer for answer in report["answers"] if answer["question"] == "survival")
    assert survival["figure"].endswith("; not verified for a restart: Secrets and ConfigMaps")
