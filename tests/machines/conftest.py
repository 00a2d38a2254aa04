"""The fixtures of `make test-machines`."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from meshproof.lab.kubeadm import rootfs
from meshproof.provision.pki import generate_ssh_key
from tests.machines import cache
from tests.machines.machines import CGROUPS_VARIABLE, MACHINES, Machine, start_network
from tests.machines.server import Downloads
from tests.paths import ROOT


@pytest.fixture(scope="session")
def downloads(tmp_path_factory):
    """The machines' network, with the sites that they download from."""
    if CGROUPS_VARIABLE not in os.environ:
        pytest.exit("these tests would change this machine's network; run `make test-machines`", returncode=4)
    folder = tmp_path_factory.mktemp("network")
    sites = Downloads(cache.path() / "www", folder)
    with start_network(list(sites.sites), folder) as dnsmasq, sites.serving():
        yield sites
        dnsmasq.terminate()


@pytest.fixture
def machines(downloads, request):
    """New machines by name, which are still booting. Their journals end up in reports/machines."""
    folder = cache.path().parent / "running"  # overlayfs cannot write to every file system that /tmp may be on
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    client_key = generate_ssh_key(folder / "client.key")
    created = {name: Machine(name, folder) for name in MACHINES}
    for machine in created.values():
        machine.create(client_key, downloads.authority.certificate_file.read_text())
        machine.boot()
    yield created
    logs = ROOT / "reports/machines" / request.node.name
    logs.mkdir(parents=True, exist_ok=True)
    for machine in created.values():
        with (logs / f"{machine.name}.log").open("w") as log:
            subprocess.run(machine.command("journalctl"), stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        machine.power_off()
    shutil.rmtree(folder)


@pytest.fixture(autouse=True)
def _workstation(tmp_path, monkeypatch):
    """An empty directory as the user's, with kubectl on the PATH."""
    (tmp_path / "bin").mkdir()
    Path(tmp_path, "bin/kubectl").symlink_to(rootfs.path() / "usr/local/bin/kubectl")
    monkeypatch.setenv("PATH", str(tmp_path / "bin"), prepend=os.pathsep)
    monkeypatch.setenv("MESHPROOF_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    for variable in ("KUBECONFIG", "http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY"):
        monkeypatch.delenv(variable, raising=False)
    monkeypatch.chdir(tmp_path)
