"""What the verifier's identity can do at each tier, as a real API server decides it."""

import json
import os
import re
import shutil
import stat
import subprocess
import sys
import sysconfig
from base64 import urlsafe_b64decode
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from copy import deepcopy
from datetime import UTC, datetime
from functools import reduce
from pathlib import Path

import pytest
import yaml

from meshproof.cli.main import main
from meshproof.gathering.dry_run import planned_pods
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.lab.cluster.verifier import verifier_roles
from meshproof.model.fleet import ClusterHandle
from meshproof.polling import poll
from meshproof.probes.runtime import rbac
from meshproof.probes.runtime.permissions import own_priority_class
from meshproof.provision.environment.file import load_environment
from meshproof.provision.provider import allow_disruption
from meshproof.provision.providers.attach import planned_fleet
from tests.lab.polling import eventually
from tests.paths import ROOT

EAST, NAMESPACE = "us-east-1", "access-test"
PODS = f"/api/v1/namespaces/{NAMESPACE}/pods"
POLICY = f"ValidatingAdmissionPolicy 'meshproof-probe-pods-{NAMESPACE}"
CONTAINER = "spec.containers.0"
CONTEXT = f"{CONTAINER}.securityContext"
VARIANTS = {
    "no label": ("metadata.labels", {}, "labels of a probe pod"),
    "another image": (f"{CONTAINER}.image", "other.example/image", "not probes.image"),
    "init container": ("spec.initContainers", [{"name": "init", "image": "other.example/image"}], "not probes.image"),
    "hostPath": ("spec.volumes", [{"name": "v", "hostPath": {"path": "/var/empty"}}], "volumes"),
    "Secret volume": ("spec.volumes", [{"name": "v", "secret": {"secretName": "absent"}}], "volumes"),
    "Secret variables": (f"{CONTAINER}.envFrom", [{"secretRef": {"name": "absent"}}], "Secrets"),
    "token": ("spec.automountServiceAccountToken", True, "volumes"),
    "ServiceAccount": ("spec.serviceAccountName", "verifier", "ServiceAccount"),
    "hostPID": ("spec.hostPID", True, "host's namespaces"),
    "hostIPC": ("spec.hostIPC", True, "host's namespaces"),
    "hostPort": (f"{CONTAINER}.ports", [{"containerPort": 80, "hostPort": 8099}], "ports"),
    "capability": (f"{CONTEXT}.capabilities.add", ["SYS_NICE"], "capabilities"),
    "default capabilities": (f"{CONTEXT}.capabilities", {}, "capabilities"),
    "priority": ("spec.priorityClassName", "system-node-critical", "PriorityClass"),
    "default priority": ("spec.priorityClassName", "", "PriorityClass"),
    "scheduled": ("spec.nodeName", "", "bound to a node"),
    "anti-affinity": ("spec.affinity", {"podAntiAffinity": {}}, "repel"),
    "large request": (f"{CONTAINER}.resources.requests.cpu", "8", "probes.resources"),
    "other resource": (f"{CONTAINER}.resources.requests.ephemeral-storage", "1Ti", "probes.resources"),
    "large limit": (f"{CONTAINER}.resources.limits.memory", "64Gi", "probes.resources"),
    "no limit": (f"{CONTAINER}.resources.limits", {}, "probes.resources"),
    "pod-level request": ("spec.resources", {"requests": {"cpu": "8"}}, "probes.resources"),
    "writable": (f"{CONTEXT}.readOnlyRootFilesystem", False, "read-only"),
    "name": ("metadata.name", "cockroachdb-0", "the name"),
}
"""Harmless changes to a probe pod: field, value, and a part of the policy's message."""


@pytest.fixture(scope="module")
def admins(lab):
    with ExitStack() as stack:
        handles = (ClusterHandle(region, str(lab.folder.admin_kubeconfig), region) for region in lab.state.api)
        yield {handle.region: stack.enter_context(closing(Cluster(handle))) for handle in handles}


@pytest.fixture(scope="module")
def install(lab, admins, tmp_path_factory):
    """Apply the manifest beside the lab's own. Return the environment file, which names the new kubeconfig."""
    folder, admin = tmp_path_factory.mktemp("access"), f"--kubeconfig={lab.folder.admin_kubeconfig}"

    def run(tier, *options, client=None, probes=None, **sections):
        document = yaml.safe_load(lab.folder.environment.read_text()) | sections
        del document["provider"]
        document |= {"tier": tier, "kubeconfig": "verifier", "probes": {"namespace": NAMESPACE, **(probes or {})}}
        document["policy"]["roles"]["client"] |= client or {}
        (file := folder / "env.yaml").write_text(yaml.safe_dump(document))
        account = [each for each in options if each == "--disruption"]
        assert main(["rbac", str(file), "--apply", admin, *(each for each in options if each not in account)]) == 0
        assert not account or main(["rbac", str(file), "--apply", admin, *account]) == 0
        (output := folder / "verifier").unlink(missing_ok=True)
        assert main(["kubeconfig", str(file), admin, *account, f"--output={output}", "--duration=20m"]) == 0
        return file

    run("read-only")
    yield run
    for account in (["--disruption"], []):
        assert main(["rbac", str(folder / "env.yaml"), "--revoke", admin, *account]) == 0
    for cluster in admins.values():
        cluster.delete(f"/api/v1/namespaces/{NAMESPACE}")
    assert eventually(lambda: not any(cluster.has_namespace(NAMESPACE) for cluster in admins.values()))


@pytest.fixture
def verifier(install):
    """Install a tier. Return a client and the pods of a run by kind, once the API server enforces the new policy."""
    with ExitStack() as stack:

        def connect(tier, *options, probes=None, **settings):
            image = f"registry.example/{os.urandom(4).hex()}"  # only this version of the policy admits it
            file = install(tier, f"--region={EAST}", *options, probes={"image": image, **(probes or {})}, **settings)
            fleet = planned_fleet(load_environment(file))
            fleet = allow_disruption(fleet, fleet.plan.name) if options else fleet
            cluster = stack.enter_context(closing(Cluster(fleet.cluster(EAST))))
            pods = list(planned_pods(fleet, EAST, f"{EAST}-node-2"))
            for _, pod in pods:
                pod["metadata"].setdefault("namespace", fleet.outage_namespace)
                pod["spec"] |= {"priorityClassName": own_priority_class(fleet)} if "kind" in pod else {}
            probe, other = pods[0][1], changed(pods[0][1], *VARIANTS["another image"][:2])
            eventually(lambda: POLICY in submit(cluster, other) and not submit(cluster, probe))
            return cluster, pods

        yield connect


def changed(pod, field, value):
    pod = deepcopy(pod)
    *parents, key = field.split(".")
    reduce(lambda node, name: node[int(name) if name.isdigit() else name], parents, pod)[key] = value
    return pod


def refusal(request, *arguments, **options):
    try:
        request(*arguments, **options)
    except ProbeError as error:
        return str(error)
    return ""


def submit(cluster, pod):
    metadata = {"name": "probe-dry-run", "namespace": NAMESPACE} | pod["metadata"]
    body = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": pod["spec"]}
    return refusal(cluster.create, f"/api/v1/namespaces/{metadata['namespace']}/pods", body, dryRun="All")


def submit_job(cluster, template, **spec):
    namespace = template["metadata"]["namespace"]
    template = changed(template, "spec.restartPolicy", "Never")
    job = {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": "probe-dry-run"},
        "spec": {"template": template, **spec},
    }
    return refusal(cluster.create, f"/apis/batch/v1/namespaces/{namespace}/jobs", job, dryRun="All")


def test_highest_tier_admits_every_pod_and_checks_templates(verifier):
    probes = {"capture": True, "workload_access": "listen"}
    settings = {"outages": {"partition_image": "registry.example/nft"}, "client": {"namespace": "default"}}
    cluster, pods = verifier("secrets", "--disruption", probes=probes, **settings)

    assert {kind for kind, _ in pods} >= {"probe", "hostNetwork probe", "client", "policy test", "partition"}
    assert {kind: reason for kind, pod in pods if (reason := submit(cluster, pod))} == {}
    for template in (dict(pods)["outage timer"], dict(pods)["partition"]):
        assert submit_job(cluster, template) == ""
        assert POLICY in submit_job(cluster, changed(template, *VARIANTS["hostPath"][:2]))
    assert POLICY in submit(cluster, changed(dict(pods)["hostNetwork probe"], f"{CONTEXT}.privileged", True))
    assert cluster.items(f"/api/v1/namespaces/{EAST}/secrets")
    assert POLICY in submit(cluster, changed(dict(pods)["partition"], "metadata.namespace", NAMESPACE))
    assert "cannot get" in refusal(cluster.get, f"/apis/apps/v1/namespaces/{EAST}/statefulsets/database-store/scale")


def test_policy_denies_variants_in_a_privileged_namespace(verifier, admins):
    cluster, pods = verifier("node-access")

    assert {kind: reason for kind, pod in pods if (reason := submit(cluster, pod))} == {}
    for name, (field, value, message) in VARIANTS.items():
        pod = changed(pods[0][1], field, value)
        assert re.search(f"{POLICY}.*{message}", submit(cluster, pod)), name
        assert submit(admins[EAST], pod) == "", f"{name}: the policy applies only to the verifier"
    spec = {"ports": [{"port": 80}], "externalIPs": ["192.0.2.1"]}
    service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "probe-dry-run"}, "spec": spec}
    assert POLICY in refusal(cluster.create, f"/api/v1/namespaces/{NAMESPACE}/services", service, dryRun="All")


def test_default_tier_reaches_no_secret_node_or_other_pod(install, verifier, admins):
    install("secrets", f"--region={EAST}")
    cluster, pods = verifier("probes", client={"namespace": "default"})
    client = dict(pods)["client"]
    agent = cluster.items("/api/v1/pods", labelSelector="k8s-app=calico-node")[0]["metadata"]

    assert {kind: reason for kind, pod in pods if (reason := submit(cluster, pod))} == {}
    assert "cannot list" in refusal(cluster.items, f"/api/v1/namespaces/{EAST}/secrets")
    assert "403" in refusal(cluster.exec, EAST, "cockroachdb-0", ["true"])
    assert "403" in refusal(cluster.exec, agent["namespace"], agent["name"], ["true"])
    spec = {"type": "NodePort", "ports": [{"port": 80}]}
    service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "probe-dry-run"}, "spec": spec}
    services = f"/api/v1/namespaces/{NAMESPACE}/services"
    assert "NodePort at this tier" in refusal(cluster.create, services, service, dryRun="All")
    assert cluster.create(services, service | {"spec": spec | {"type": "ClusterIP"}}, dryRun="All")
    # The namespace of the client role has other pods, and no Pod Security level.
    assert "only in probe pods" in refusal(cluster.exec, "default", "demo-2-1", ["true"])
    assert "as root" in submit(cluster, changed(client, "spec.securityContext", {}))
    assert "host's" in submit(cluster, changed(changed(client, "spec.securityContext", {}), "spec.hostNetwork", True))
    for context in ("spec.securityContext", CONTEXT):
        for key, kind in {
            "seccompProfile": "Unconfined",
            "appArmorProfile": "Unconfined",
            "seLinuxOptions": "spc_t",
        }.items():
            assert "confinement" in submit(cluster, changed(client, f"{context}.{key}", {"type": kind})), (context, key)
    assert "hooks" in submit(cluster, changed(client, f"{CONTAINER}.readinessProbe", {"tcpSocket": {"port": 80}}))
    assert submit_job(cluster, client, parallelism=0) == ""
    assert "neither run nor select" in submit_job(cluster, client)
    selector = {"matchLabels": client["metadata"]["labels"]}
    assert "neither run nor select" in submit_job(
        cluster, client, parallelism=0, manualSelector=True, selector=selector
    )
    jobs, theirs = "/apis/batch/v1/namespaces/default/jobs", {"parallelism": 0, "template": {"spec": client["spec"]}}
    admins[EAST].create(jobs, {"metadata": {"name": "other"}, "spec": theirs})
    assert "only probe pods" in refusal(cluster.delete, f"{jobs}/other")
    admins[EAST].delete(f"{jobs}/other")
    spec = pods[0][1]["spec"] | {"nodeName": "", "nodeSelector": {"nowhere": "true"}}
    admins[EAST].create(PODS, {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "other"}, "spec": spec})
    labels = {"metadata": {"labels": {"meshproof/owned": "true"}}}
    assert "only probe pods" in refusal(cluster.patch, f"{PODS}/other", labels)
    assert "only probe pods" in refusal(cluster.delete, f"{PODS}/other")
    admins[EAST].delete(f"{PODS}/other")


def test_kubeconfig_is_private_and_expires(install, capsys):
    file = install("read-only", f"--region={EAST}")
    kubeconfig = file.with_name("verifier")
    tokens = [each["user"]["token"] for each in yaml.safe_load(kubeconfig.read_text())["users"]]
    claims = [json.loads(urlsafe_b64decode(token.split(".")[1] + "==")) for token in tokens]

    assert stat.S_IMODE(kubeconfig.stat().st_mode) == 0o600
    assert [each["exp"] - each["iat"] for each in claims] == [20 * 60] * 3
    assert main(["kubeconfig", str(file), f"--output={kubeconfig}"]) == 4, "the verifier cannot renew its token"
    output = "".join(capsys.readouterr())
    assert "needs a cluster administrator" in output
    assert not any(token in output for token in tokens)


@pytest.mark.timeout(400)  # a whole run
@pytest.mark.parametrize("tier", ["read-only", "probes", "node-access"])
def test_a_run_tests_what_doctor_predicts(install, meshproof, tmp_path, tier):
    file = str(install(tier, scope={"exclude": ["database.access"]}))
    doctor = meshproof("doctor", file, "--json")
    run = meshproof("run", file, "-n", "0", "--port-scan", "none", "--reports", str(tmp_path))

    assert doctor.returncode == 0, doctor.stdout + doctor.stderr
    assert run.returncode == 0, run.stdout + run.stderr
    predicted = {row["id"]: row["prediction"] for row in json.loads(doctor.stdout)["requirements"]}
    for row in json.loads((tmp_path / "latest/compliance.json").read_text())["requirements"]:
        actual = "tested" if row["verdict"] in ("met", "waived") else row["verdict"]
        assert predicted[row["id"]] in (actual, "conditional"), row["id"]


def rights_of(kubeconfig, admins):
    """Return the verifier's rules as the API servers report them, and the objects that restrict its pods."""
    rights = {}
    for region, admin in admins.items():
        with closing(Cluster(ClusterHandle(region, str(kubeconfig), region))) as cluster:
            for namespace in (region, "meshproof", "meshproof-outages", "kube-system", "calico-system", "default"):
                review = {"spec": {"namespace": namespace}}
                status = cluster.create("/apis/authorization.k8s.io/v1/selfsubjectrulesreviews", review)["status"]
                rights[region, namespace] = sorted(map(json.dumps, status["resourceRules"]))
        policy = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolic{}/meshproof-probe-pods"
        rights[region] = (
            admin.get("/api/v1/namespaces/meshproof")["metadata"]["labels"],
            [admin.get(policy.format(kind))["spec"] for kind in ("ies", "ybindings")],
            [each["metadata"]["name"] for each in admin.items("/api/v1/namespaces/meshproof/serviceaccounts")],
        )
    return rights


@pytest.mark.changes_lab
@pytest.mark.timeout(900)  # an installation, two whole runs and an outage
def test_commands_of_the_readme(lab, fleet, admins, tmp_path, capsys):
    """They run in a copy of the repository, with a new virtual environment and the administrator's kubeconfig."""
    section = (ROOT / "README.md").read_text().split("\n## Verify your own clusters\n")[1].split("\n## ")[0]
    first_run, region_kill = re.findall(r"^```sh\n(.*?)^```", section, re.M | re.S)
    assert len(first_run.splitlines()) == 5
    assert "disruption" not in first_run
    ignored = shutil.ignore_patterns(".*", "tests", "reports", "site", "__pycache__")
    clone = shutil.copytree(ROOT, tmp_path / "clone", symlinks=True, ignore=ignored)
    (clone / "certs").mkdir()
    login = fleet.database
    for name, path in {
        "ca.crt": login.ca_file,
        "client.root.crt": login.certificate,
        "client.root.key": login.key,
    }.items():
        shutil.copy(path, clone / "certs" / name)
    subprocess.run([sys.executable, "-m", "venv", tmp_path / "venv"], check=True)
    (site,) = tmp_path.glob("venv/lib/*/site-packages")
    (site / "dependencies.pth").write_text(sysconfig.get_path("purelib"))  # test_wheel.py checks that they suffice
    variables = os.environ | {
        "PATH": f"{tmp_path / 'venv/bin'}{os.pathsep}{os.environ['PATH']}",
        "KUBECONFIG": str(lab.folder.admin_kubeconfig),
        "PYTHONPATH": "",
        "MESHPROOF_HOME": str(tmp_path / "state"),
    }
    report = Path(clone, "reports/latest")

    def verdicts_of(script, account):
        run = subprocess.run(["sh", "-exc", script], cwd=clone, env=variables, capture_output=True, text=True)
        assert run.returncode == 0, run.stdout + run.stderr
        users = {each["user"] for each in json.loads((report / "fleet.json").read_text())["identities"]}
        assert users == {f"system:serviceaccount:{account}"}
        rows = json.loads((report / "compliance.json").read_text())["requirements"]
        return {row["id"]: row["verdict"] for row in rows}

    def database_containers():
        pods = (cluster.get(f"/api/v1/namespaces/{region}/pods/cockroachdb-0") for region, cluster in admins.items())
        return [pod["status"]["containerStatuses"][0]["containerID"] for pod in pods]

    def is_down():
        stateful_set = admins["us-west-1"].get("/apis/apps/v1/namespaces/us-west-1/statefulsets/cockroachdb")
        return stateful_set["spec"]["replicas"] == 0

    started = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    before = database_containers()
    try:
        verdicts = verdicts_of(first_run, "meshproof:verifier")
        assert (verdicts["DB-FORM-001"], verdicts["DB-SURV-001"]) == ("met", "not-tested")
        assert database_containers() == before
        rights = rights_of(clone / "verifier.kubeconfig", admins)
        with ThreadPoolExecutor() as pool:
            outage = pool.submit(verdicts_of, region_kill, "meshproof-outages:disruptor")
            poll(lambda: outage.done() or is_down(), wait=0.5)
            assert not outage.done(), outage.result()
            assert rights_of(clone / "verifier.kubeconfig", admins) == rights
            for options in (["--apply"], ["--disruption", "--revoke"]):
                assert (
                    main(["rbac", str(clone / "prod.yaml"), f"--kubeconfig={variables['KUBECONFIG']}", *options]) == 4
                )
                assert "an outage may be in effect" in capsys.readouterr().err
            verdicts = outage.result()
        assert rights_of(clone / "verifier.kubeconfig", admins) == rights
        for region, admin in admins.items():
            assert not admin.has_namespace("meshproof-outages")
            with closing(Cluster(ClusterHandle(region, str(clone / "disruptor.kubeconfig"), region))) as revoked:
                assert eventually(lambda: "401" in refusal(revoked.get, "/api"))
    finally:
        for region, cluster in admins.items():  # the commands have replaced the lab's own roles
            rbac.apply(cluster, fleet.probe_namespace, verifier_roles(fleet.plan, region))

    for region in (EAST, "us-east-2"):
        log = admins[region].text(f"/api/v1/namespaces/{region}/pods/cockroachdb-0/log", sinceTime=started)
        assert "demoting self" not in log, "the probes caused a failover"
    assert {verdicts[each] for each in ("DB-FORM-001", "DB-SURV-001")} == {"met"}
    assert verdicts["NET-ROUTE-008"] == "not-tested", "an outage does not raise the tier"


def test_a_lab_grants_the_rules_of_an_added_suite(fleet, admins, lab, meshproof):
    try:
        assert meshproof("doctor", str(lab.folder.environment), "--suite", "examples/team-suite").returncode != 4
        role = admins[EAST].get("/apis/rbac.authorization.k8s.io/v1/clusterroles/meshproof-observe-storage-classes")
    finally:
        for region, cluster in admins.items():
            rbac.apply(cluster, fleet.probe_namespace, verifier_roles(fleet.plan, region))
    assert role["rules"][0]["resources"] == ["storageclasses"]


def test_the_manifest_follows_a_default_deny(install, admins, capsys):
    def doctor(file):
        capsys.readouterr()
        main(["doctor", str(file), "--json"])
        return " ".join(each["text"] for each in json.loads(capsys.readouterr().out)["diagnostics"])

    cluster, file = admins[EAST], install("probes")
    theirs = f"/apis/networking.k8s.io/v1/namespaces/{NAMESPACE}/networkpolicies"
    ours = f"/apis/crd.projectcalico.org/v1/namespaces/{NAMESPACE}/networkpolicies"
    assert not cluster.items(ours)
    cluster.create(theirs, {"metadata": {"name": "lockdown"}, "spec": {"policyTypes": ["Ingress", "Egress"]}})
    try:
        assert f"knp/{NAMESPACE}/lockdown does not allow" in doctor(file)
        install("probes", f"--region={EAST}")
        assert doctor(file).count("network policy allows the probes") == len(admins)

        cluster.patch(f"{theirs}/lockdown", {"spec": {"policyTypes": ["Ingress"]}})
        install("probes", f"--region={EAST}")
        assert ["egress" in each["spec"] for each in cluster.items(ours)] == [False]
    finally:
        cluster.delete(f"{theirs}/lockdown")
        install("probes", f"--region={EAST}")
    assert not cluster.items(ours)
