"""How the user's image directory selects real components, and how `--pull` fills it."""

import json
import os
import tarfile
from dataclasses import replace

import pytest

from meshproof.lab.kubeadm import addons, workloads
from meshproof.lab.kubeadm.settings import KubeadmSettings
from meshproof.lab.launcher import database_engine, select_cni
from meshproof.lab.runtime.paths import LabFolder
from meshproof.lab.topology import aws_calico, azure_cilium, kubeadm, topology_from_spec
from meshproof.model.cni import Cni
from meshproof.model.facts import COCKROACHDB, POSTGRESQL
from meshproof.provision.addons.stage import check_design, selected_addons
from meshproof.provision.errors import ProvisionError
from meshproof.provision.lab_options import IMAGES_VARIABLE
from meshproof.provision.progress import NoProgress
from meshproof.provision.providers.lab import lab_environment

CALICO = addons.CNIS[Cni.CALICO_BGP]


@pytest.fixture
def directory(tmp_path, monkeypatch):
    monkeypatch.setenv(IMAGES_VARIABLE, str(tmp_path))
    return tmp_path


def provide(directory, component, images=None, *, chart=True):
    """Write an archive in the format of `docker save`, which omits the default registry."""
    tags = [name.removeprefix("docker.io/").removeprefix("library/") for name in images or component.images]
    (directory / "manifest.json").write_text(json.dumps([{"RepoTags": tags}]))
    with tarfile.open(directory / f"{component.chart.release}.tar", "w") as archive:
        archive.add(directory / "manifest.json", "./manifest.json")
    if chart:
        (directory / f"{component.chart.name}-{component.chart.version}.tgz").touch()


def test_images_replace_only_their_own_stand_in(directory):
    provide(directory, CALICO)
    real = select_cni(aws_calico("x"))
    assert (real.real_cni, real.plan.cni_settings.federation, real.plan.waivers) == (True, None, ())
    assert topology_from_spec(real.to_spec()) == real
    assert not [build for build in (kubeadm, azure_cilium) if select_cni(build("x")).real_cni]
    assert database_engine("aws-calico") == POSTGRESQL


@pytest.mark.parametrize(
    ("images", "chart", "missing"),
    [(CALICO.images, False, "tigera-operator-v"), (CALICO.images[:-1], True, "tigera/operator:")],
)
def test_incomplete_component_is_an_error(directory, images, chart, missing):
    provide(directory, CALICO, images, chart=chart)
    with pytest.raises(ProvisionError, match=f"(?s)calico add-on is incomplete.*{missing}"):
        select_cni(aws_calico("x"))


@pytest.mark.parametrize("build", [aws_calico, azure_cilium])
def test_add_on_stage_accepts_the_lab(directory, build):
    provide(directory, addons.COCKROACHDB)
    provide(directory, addons.CNIS[build("x").cni])
    topology, folder = select_cni(build("x", database=True, engine=COCKROACHDB)), LabFolder(directory)
    KubeadmSettings("", str(directory), [], "workloads").write(folder)

    settings = addons.settings(folder, topology, ("cni", "cockroachdb", "policy"))
    environment = replace(lab_environment(topology.profile), addons=settings)

    check_design(environment)
    assert selected_addons(environment) == ["cni", "cockroachdb", "policy"]
    assert len(settings.charts) == 2
    kinds = [manifest["kind"] for manifest in workloads.objects(topology, topology.regions[0], [])]
    assert kinds.count("PersistentVolume") == topology.plan.database.replicas == 2
    assert not {"StatefulSet", "DaemonSet", "CustomResourceDefinition"} & set(kinds)


def test_stand_ins_need_no_add_on(tmp_path):
    assert addons.settings(LabFolder(tmp_path), aws_calico("x", database=True), ("cni", "cockroachdb")) is None


def test_pull_resumes_and_keeps_no_partial_archive(directory, tmp_path_factory, monkeypatch):
    root = tmp_path_factory.mktemp("rootfs")
    (tools := root / "usr/local/bin").mkdir(parents=True)
    scripts = {
        "helm": 'touch "${5#*=}/$2-${4#*=}.tgz"',
        "skopeo": f'file=${{4#*:}}; touch "${{file%%:*}}"; echo $3 >> {root}/pulled; [ "$3" != "$UNAVAILABLE" ]',
    }
    for name, script in scripts.items():
        (tools / name).write_text(f"#!/bin/sh\n{script}\n")
        (tools / name).chmod(0o755)
    monkeypatch.setattr(addons.rootfs, "ensure", lambda _progress: root)
    monkeypatch.setenv("PATH", f"{tools}:{os.environ['PATH']}")
    monkeypatch.setenv("MESHPROOF_CACHE", str(root))
    monkeypatch.setenv("UNAVAILABLE", f"docker://{CALICO.images[0]}")

    with pytest.raises(ProvisionError, match="calico-node"):
        addons.pull(aws_calico("x"), NoProgress())
    assert len(list(directory.glob("*.tar"))) == len(CALICO.images) - 1

    monkeypatch.delenv("UNAVAILABLE")
    (root / "pulled").unlink()
    assert addons.pull(aws_calico("x"), NoProgress()) == directory
    assert (root / "pulled").read_text().split() == [f"docker://{CALICO.images[0]}"]
    assert CALICO.find_chart(directory)


def test_calico_3_33_needs_its_own_images_and_the_crd_chart(directory):
    names = ("calico/calico", "calico/node", "calico/third-party-cni-plugins", "tigera/operator")
    provide(directory, CALICO, [f"quay.io/{name}:v3.33.0" for name in names], chart=False)
    (directory / "tigera-operator-v3.33.0.tgz").touch()
    crds, folder = directory / "crd.projectcalico.org.v1-v3.33.0.tgz", LabFolder(directory)
    with pytest.raises(ProvisionError, match=f"no {crds.name}"):
        select_cni(aws_calico("x"))
    crds.touch()
    KubeadmSettings("", str(directory), [], "workloads").write(folder)
    assert addons.settings(folder, select_cni(aws_calico("x")), ["cni"]).charts["calico-crds"] == crds
