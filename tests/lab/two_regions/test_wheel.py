"""The wheel works without extras, for an unprivileged user, outside the clone."""

import json
import os
import shutil
import subprocess
import sys
from functools import partial
from importlib.metadata import distribution, distributions
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import yaml
from hatchling.builders.wheel import WheelBuilder
from packaging.requirements import Requirement

from meshproof.model.version import VERSION
from tests.paths import ROOT

NOBODY = 65534


def copy_dependencies(package, extras, site):
    """Copy the package's dependencies recursively from this environment, so that no package index is needed."""
    for requirement in map(Requirement, package.requires or ()):
        if requirement.marker is None or any(requirement.marker.evaluate({"extra": extra}) for extra in ("", *extras)):
            dependency = distribution(requirement.name)
            assert dependency.version in requirement.specifier, requirement
            for file in dependency.files:
                if ".." not in file.parts and file.locate().exists() and not (site / file).exists():
                    (site / file).parent.mkdir(parents=True, exist_ok=True)
                    shutil.copy2(file.locate(), site / file)
            copy_dependencies(dependency, requirement.extras, site)


@pytest.fixture
def folder():
    """A directory with the wheel installed in venv/. Other users cannot enter pytest's own tmp_path."""
    with TemporaryDirectory() as name:
        folder = Path(name)
        (wheel,) = WheelBuilder(str(ROOT)).build(directory=name, versions=["standard"])
        # Without links: a version manager's are in the home directory, which other users cannot enter either.
        subprocess.run([Path(sys.executable).resolve(), "-m", "venv", "--without-pip", folder / "venv"], check=True)
        pip = [sys.executable, "-m", "pip", "--python", folder / "venv"]
        subprocess.run([*pip, "install", "--quiet", "--no-index", "--no-deps", wheel], check=True)
        (site,) = folder.glob("venv/lib/*/site-packages")
        assert {path.name for path in site.iterdir()} == {"meshproof", f"meshproof-{VERSION}.dist-info"}
        copy_dependencies(next(distributions(path=[str(site)])), (), site)
        yield folder


def test_validate_replay_and_attach(lab, admin, folder, request):
    document = yaml.safe_load(lab.folder.environment.read_text())
    shutil.copy(lab.folder.path / document["kubeconfig"], folder / "kubeconfig")
    document = {key: value for key, value in document.items() if key not in ("provider", "ssh", "outside")}
    document |= {"kubeconfig": "kubeconfig", "probes": {"capture": True}}
    (folder / "prod.yaml").write_text(yaml.safe_dump(document))
    shutil.copy(ROOT / "examples/environments/provision-aws.yaml", folder)
    shutil.copytree(ROOT / "examples/team-suite", folder / "team-suite")
    for name in ("conftest.py", "analysis.py"):
        (folder / name).write_text("raise SystemExit('imported from the working directory')")
    user = {"user": NOBODY, "group": NOBODY, "extra_groups": []} if os.geteuid() == 0 else {}
    if user:
        subprocess.run(["chown", "-hR", str(NOBODY), folder], check=True)
    installed = set(folder.glob("venv/lib/*/site-packages/meshproof/**/*"))

    def meshproof(line, code=0):
        variables = {"PATH": str(folder / "venv/bin"), "HOME": str(folder)}
        command = ["meshproof", *line.split()]
        result = subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True, **user)
        assert result.returncode == code, result.stdout + result.stderr
        return result.stdout + result.stderr

    def verdicts(reports):
        report = json.loads((folder / reports / "latest/compliance.json").read_text())
        assert (report["run"]["version"], report["run"]["commit"]) == (VERSION, None)
        return {row["id"]: row["verdict"] for row in report["requirements"] if row["tests"]}

    assert "meshproof[capture]" in meshproof("doctor prod.yaml --offline")
    assert "meshproof[aws]" in meshproof("provision plan provision-aws.yaml", 4)
    assert "meshproof[lab]" in meshproof("lab list", 4)
    assert "meshproof[lab]" in meshproof("run lab", 4)

    expected = dict.fromkeys(("NET-ADDR-005", "NET-POD-002", "MESH-CP-002", "ACME-001", "ACME-002"), "met")
    selection = "--suite team-suite " + " ".join(f"--requirement {requirement}" for requirement in expected)
    assert "may not\n  list storageclasses" in meshproof(f"run prod.yaml -n 0 {selection}", 4)
    for region in admin.plan.regions:
        for manifest in yaml.safe_load_all(meshproof(f"rbac prod.yaml --suite team-suite --region {region.name}")):
            if manifest and manifest["metadata"]["name"] == "meshproof-observe-storage-classes":
                path = f"/apis/rbac.authorization.k8s.io/v1/{manifest['kind'].lower()}s"
                admin.create(region.name, path, manifest)
                request.addfinalizer(partial(admin.delete, region.name, f"{path}/{manifest['metadata']['name']}"))
    meshproof(f"run prod.yaml -n 1 --record today {selection}")
    assert verdicts("reports") == expected
    # Without the extra `capture`, the tunnel is judged by the path MTU, which this recording lacks.
    meshproof(f"replay today --reports again {selection} --requirement NET-MTU-004", 11)
    assert verdicts("again") == expected | {"NET-MTU-004": "inconclusive"}
    assert set(folder.glob("venv/lib/*/site-packages/meshproof/**/*")) == installed
