"""The build of the nodes' root file system, with doubles for the downloads and for mmdebstrap."""

import hashlib
import threading
from pathlib import Path
from unittest.mock import Mock

import pytest

from meshproof.lab.kubeadm import rootfs
from meshproof.provision.errors import ProvisionError
from meshproof.provision.progress import NoProgress


class Sources:
    """Records what is downloaded or installed, and fails for the names in `broken`."""

    def __init__(self):
        self.used, self.broken, self.on_install = [], set(), lambda: None

    def use(self, name):
        self.used.append(name)
        if name in self.broken:
            raise ProvisionError(f"{name} is unreachable")

    def download(self, archive, _step):
        archive.write_text("")
        self.use(archive.name)
        archive.write_text(archive.name)

    def mmdebstrap(self, argv, env):
        assert list(Path(argv[-1]).iterdir()) == []
        Path(argv[-1], "var/lib/dpkg/info").mkdir(parents=True)
        Path(argv[-1], "var/lib/dpkg/info/bash.list").touch()
        self.on_install()
        self.use("debian")


@pytest.fixture
def sources(tmp_path, monkeypatch):
    doubles = Sources()
    monkeypatch.setenv("MESHPROOF_CACHE", str(tmp_path))
    monkeypatch.delenv("MESHPROOF_DEBIAN_MIRROR", raising=False)
    monkeypatch.setattr(rootfs, "_CONDA", {name: hashlib.sha256(name.encode()).hexdigest() for name in "ab"})
    monkeypatch.setattr(rootfs, "_PROGRAMS", {"bin": ("a", "b")})
    monkeypatch.setattr(rootfs, "_download", doubles.download)
    monkeypatch.setattr(rootfs, "subprocess", Mock())
    monkeypatch.setattr(rootfs.StepContext, "run", doubles.mmdebstrap)
    monkeypatch.setattr("rattler.package_streaming.extract", lambda archive, target: (target / archive.name).touch())
    return doubles


@pytest.mark.parametrize("broken", ["b", "debian"])
def test_second_build_repeats_only_what_failed(sources, broken):
    sources.broken = {broken}
    with pytest.raises(ProvisionError, match="unreachable"):
        rootfs.ensure(NoProgress())

    sources.broken, sources.used = set(), []
    root = rootfs.ensure(NoProgress())

    assert sources.used == [broken]
    assert {file.name for file in (root / "bin").iterdir()} == {"a", "b"}
    assert {file.name for file in root.parent.iterdir()} - {"lock", "logs"} == {root.name}


def test_build_reports_progress(sources, monkeypatch):
    reported = threading.Event()
    monkeypatch.setattr(rootfs, "_PROGRESS_INTERVAL_S", 0.01)
    sources.on_install = lambda: reported.wait(60)

    rootfs.ensure(Mock(stage=lambda text: "1 Debian packages unpacked" in text and reported.set()))

    assert reported.is_set()
