"""examples/deploy/cronjob.yaml on real kubeadm clusters, set up as docs/guides/cronjob.md describes."""

import io
import json
import subprocess
import sys
import sysconfig
import tarfile
from datetime import timedelta
from pathlib import Path

import pytest
import yaml
from hatchling.builders.wheel import WheelBuilder

from meshproof.cli.main import main
from meshproof.lab.access import LabAccess, environment
from meshproof.lab.admin import wait_for
from meshproof.lab.cluster.manifests import STORAGE_CLASS
from meshproof.lab.kubeadm import images, rootfs
from meshproof.lab.topology import kubeadm
from meshproof.reporting.loader import load_run
from tests.conda import python_prefix
from tests.paths import ROOT
from tests.shared_lab import LabSpec

pytestmark = pytest.mark.timeout(900)

TOPOLOGY = kubeadm("cronjob", regions=2)
LOCAL, REMOTE = (region.name for region in TOPOLOGY.regions)
WORKER = TOPOLOGY.regions[0].nodes[1]
NAMESPACE, IMAGE, VOLUME = "meshproof-nightly", "registry.example/meshproof:TAG", "/var/lib/reports"
PERFORMANCE = ("NET-POD-012", "NET-POD-013")  # their verdicts depend on the load of this machine


def run(*command, stdin=b"", **options):
    result = subprocess.run(command, input=stdin, capture_output=True, cwd=ROOT, **options)
    assert result.returncode == 0, result.stderr.decode()
    return result.stdout


def build_image(folder):
    """Add Python, the wheel and its locked dependencies to the lab's root file system, as the Dockerfile does."""
    (wheel,) = WheelBuilder(str(ROOT)).build(directory=str(folder), versions=["standard"])
    target = ("--target", folder / "site", "--python", sys.executable)
    run(Path(sys.executable).with_name("uv"), "pip", "install", *target, "-c", "requirements.txt", wheel, umask=0o022)
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as tar:
        tar.add(python_prefix(), "opt/meshproof")
        tar.add(folder / "site", f"opt/meshproof/lib/python{sysconfig.get_python_version()}/site-packages")
    config = {"Entrypoint": ["/opt/meshproof/bin/python3", "-um", "meshproof"], "WorkingDir": "/data"}
    return images.archive({IMAGE: config | {"Env": ["PATH=/usr/bin", "HOME=/tmp"]}}, [layer.getvalue()])


class Site:
    """The administrator's view of the lab."""

    def __init__(self, lab, folder):
        self.lab, self.folder = lab, folder

    def kubectl(self, line, context=LOCAL, stdin=b""):
        variables = {"KUBECONFIG": str(self.lab.folder.admin_kubeconfig), "HOME": str(self.folder)}
        program = rootfs.path() / "usr/local/bin/kubectl"
        return run(program, f"--context={context}", *line.split(), stdin=stdin, env=variables).decode()

    def on_worker(self, line, stdin=b""):
        command = LabAccess(self.lab).command(f"{LOCAL}/{WORKER.alias}", line.split())
        return run(*command, stdin=stdin, env=environment())

    def provide_volume(self):
        self.on_worker(f"mkdir -p {VOLUME}")
        node = {"key": "kubernetes.io/hostname", "operator": "In", "values": [WORKER.name]}
        spec = {
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "5Gi"},
            "storageClassName": STORAGE_CLASS,
            "local": {"path": VOLUME},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [node]}]}},
        }
        volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "reports"}, "spec": spec}
        self.kubectl("apply -f-", stdin=json.dumps(volume).encode())

    def install(self):
        document = yaml.safe_load(self.lab.folder.environment.read_text())
        for key in ("provider", "kubeconfig", "database", "policy", "flows"):
            del document[key]
        document["regions"][0]["context"] = "in-cluster"
        (file := self.folder / "prod.yaml").write_text(yaml.safe_dump(document))
        for region, options in ((LOCAL, [f"--serviceaccount={NAMESPACE}:runner"]), (REMOTE, [])):
            self.kubectl("delete clusterrolebindings,rolebindings -A -l meshproof/rbac", region)  # the lab's are wider
            self.kubectl("apply -f-", region, run(sys.executable, "-m", "meshproof", "rbac", file, *options))
        remote = yaml.safe_load(self.kubectl("config view --minify --flatten", REMOTE))
        remote["clusters"][0]["cluster"]["server"] = f"https://{TOPOLOGY.regions[1].nodes[0].address}:6443"
        remote["users"][0]["user"] = {"token": self.kubectl("-n meshproof create token verifier", REMOTE).strip()}
        (self.folder / "kubeconfig").write_text(yaml.safe_dump(remote))
        run("ssh-keygen", "-t", "ed25519", "-N", "", "-f", key := self.folder / "signing-key")
        (self.folder / "signers").write_text(f"nightly {key.with_suffix('.pub').read_text()}")
        self.kubectl("apply --warnings-as-errors -f examples/deploy/cronjob.yaml")
        for line in (
            f"configmap environment --from-file={file}",
            f"secret generic credentials --from-file={self.folder}/kubeconfig --from-file={key}",
            "configmap publishing --from-literal=MESHPROOF_SIGNING_KEY=/credentials/signing-key",
        ):
            self.kubectl(f"-n {NAMESPACE} create {line}")

    def night(self, name):
        """Run a Job of the CronJob; return its exit code and its signed results."""
        self.kubectl(f"-n {NAMESPACE} create job {name} --from=cronjob/meshproof")
        self.kubectl(f"-n {NAMESPACE} wait job/{name} --for=jsonpath={{.status.conditions[0].status}} --timeout=5m")
        print(self.kubectl(f"-n {NAMESPACE} logs job/{name} --all-containers"))  # noqa: T201 - shown on failure
        (pod,) = json.loads(self.kubectl(f"-n {NAMESPACE} get pods -l job-name={name} -o json"))["items"]
        (folder := self.folder / name).mkdir()
        run("tar", "-xC", folder, stdin=self.on_worker(f"tar -cC {VOLUME}/reports/latest ."))
        assert main(["verify-report", str(folder), f"--allowed-signers={self.folder}/signers"]) == 0
        return pod["status"]["containerStatuses"][0]["state"]["terminated"]["exitCode"], load_run(folder).compliance


@pytest.fixture
def site(shared_lab, tmp_path):
    site = Site(shared_lab.get(LabSpec(TOPOLOGY.profile, regions=2)), tmp_path)
    site.on_worker("ctr --namespace=k8s.io images import -", stdin=build_image(tmp_path))
    site.provide_volume()
    site.install()
    yield site
    shared_lab.stop()  # its RBAC is not restored


def test_two_nights(site):
    code, first = site.night("first")
    assert (code, first.drift) == (0, None)
    assert first.requirement("NET-POD-002").verdict == "met"

    waiver = {"requirement": "NET-POD-002", "object": "a", "reason": "b", "owner": "c", "expiry": "2020-01-01"}
    config = json.loads(site.kubectl(f"-n {NAMESPACE} get configmap environment -o json"))
    config["data"]["prod.yaml"] = yaml.safe_dump(yaml.safe_load(config["data"]["prod.yaml"]) | {"waivers": [waiver]})
    site.kubectl("replace -f-", stdin=json.dumps(config).encode())

    code, second = site.night("second")  # the expired waiver fails the gate of an unchanged mesh
    assert (code, second.drift.baseline, second.drift.not_compared) == (1, first.run.id, ())
    assert [change for change in second.drift.changes if change.subject not in PERFORMANCE] == []

    def cleaned_up():
        return not any(site.kubectl("-n meshproof get pods -o name", region) for region in (LOCAL, REMOTE))

    wait_for(cleaned_up, timedelta(minutes=1), "the deletion of the probe pods")
