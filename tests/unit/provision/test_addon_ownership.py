"""The add-on stage replaces only what it installed itself."""

from base64 import b64encode

import pytest

from meshproof.provision.addons.credentials import CILIUM_CA, DATABASE_CA
from meshproof.provision.errors import ProvisionError
from tests.unit.provision.addon_recorder import Recorder, sample

pytestmark = pytest.mark.slow

RELEASES = [("calico", "calico"), ("cilium", "cilium"), ("native", "cockroachdb")]
DATABASE_POD = {"metadata": {"name": "db-0"}, "spec": {"containers": [{"image": "cockroachdb/cockroach:v25.4.16"}]}}


def release(name, **labels):
    """The Secret in which Helm stores a release's first revision."""
    labels |= {"owner": "helm", "name": name, "status": "deployed", "version": "1"}
    return {f"secrets --selector=owner=helm,name={name}": {"items": [{"metadata": {"labels": labels}}]}}


def daemonset(name):
    return {"daemonsets": {"items": [{"metadata": {"namespace": "kube-system", "name": name}}]}}


def upgraded(recorder, name):
    return any(call.line.startswith(f"helm upgrade --install {name} ") for call in recorder.calls)


@pytest.mark.parametrize(
    ("kind", "existing", "message"),
    [
        *((kind, release(name), f"did not install the Helm release .*/{name}") for kind, name in RELEASES),
        ("calico", release("cockroachdb"), "list cockroachdb in addons.skip"),
        ("calico", {"secret cockroachdb.node": {"data": {"cert": "eA=="}}}, "has a CockroachDB that meshproof did not"),
        ("calico", {"secret cockroachdb.node": {"data": {"ca.crt": "eA=="}}}, "holds another CA"),
        ("calico", {"pods": {"items": [DATABASE_POD]}}, "pod .*/db-0"),
        ("calico", daemonset("calico-node"), "DaemonSet kube-system/calico-node"),
        ("cilium", daemonset("aws-node"), "DaemonSet kube-system/aws-node"),
    ],
)
def test_foreign_installation_is_refused_before_any_change(kind, existing, message, tmp_path):
    recorder = Recorder(sample(kind), existing)
    with pytest.raises(ProvisionError, match=message):
        recorder.install(tmp_path)
    assert all(call.line.startswith("kubectl get") for call in recorder.calls)


def test_skipped_cni_may_be_foreign(tmp_path):
    recorder = Recorder(sample("calico", addons={"skip": ["cni"]}), release("calico") | daemonset("calico-node"))
    assert upgraded(recorder.install(tmp_path), "cockroachdb")


@pytest.mark.parametrize(("kind", "name"), RELEASES)
def test_own_release_is_upgraded(kind, name, tmp_path):
    first = Recorder(sample(kind), daemonset("kube-proxy")).install(tmp_path)
    line = next(call.line for call in first.calls if f"--install {name} " in call.line)
    key, value = line.partition("--labels=")[2].split()[0].split("=")
    existing = release(name, **{key: value}) | daemonset("calico-node" if kind == "calico" else "cilium")
    assert upgraded(Recorder(sample(kind), existing).install(tmp_path), name)


@pytest.mark.parametrize(("kind", "name"), RELEASES)
def test_unlabelled_release_of_0_3_0_is_upgraded(kind, name, tmp_path):
    Recorder(sample(kind)).install(tmp_path)
    secret, ca = ("cilium-ca", CILIUM_CA) if name == "cilium" else ("cockroachdb.node", DATABASE_CA)
    data = {"ca.crt": b64encode((tmp_path / "certs" / ca).read_bytes()).decode()}
    outputs = {"get bgpconfigurations": "bgpconfiguration.projectcalico.org/default\n"}
    recorder = Recorder(sample(kind), release(name) | {f"secret {secret}": {"data": data}}, outputs)
    assert upgraded(recorder.install(tmp_path), name)
