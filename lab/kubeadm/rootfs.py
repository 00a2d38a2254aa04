"""The nodes' root file system: Debian packages and pinned conda-forge programs, built once into a cache.

`python -m meshproof.lab.kubeadm.rootfs` builds it ahead of time and prints its path.
"""

import hashlib
import math
import os
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from importlib.metadata import distribution
from pathlib import Path

from filelock import FileLock
lazy import requests
lazy from rattler import Channel
lazy from rattler.package_streaming import extract
lazy from urllib3 import Retry

from meshproof.concurrency import map_concurrently
from meshproof.lab.database.standin import POSTGRESQL
from meshproof.lab.runtime.host import check_host, search_path
from meshproof.provision.errors import ProvisionError
from meshproof.provision.progress import Progress
from meshproof.provision.steps import ProgressLog, Step, StepContext, StepRunner
from meshproof.storage.cache import cache_directory

KUBERNETES, COREDNS, CNI_PLUGINS = "1.34.3", "1.8.4", "1.3.0"

_SUITE = "trixie"
_DEBIAN = (
    *("containerd", "crun", "etcd-server", "catatonit", "openssh-server", "sudo", "mount", "procps", "kmod"),
    *("iproute2", "iptables", "nftables", "ipset", "conntrack", "ethtool", "iputils-ping", "python3", "bird2"),
    f"postgresql-{POSTGRESQL}",
    *(f"python3-{name}" for name in ("dateutil", "etcd", "psutil", "psycopg2", "yaml")),  # for Patroni
)
_CONDA = {
    f"kubernetes-client-{KUBERNETES}-h6950dcc_0.conda": (
        "1d64241b9bc5bd6513094543b98e19ce80918b9df392cee6e001aebaafadcc8e"
    ),
    f"kubernetes-node-{KUBERNETES}-h6950dcc_0.conda": (
        "d1f62e267993e810823d9feecd9937b0295115d285a703e345630a9df4131c16"
    ),
    f"kubernetes-server-{KUBERNETES}-h6950dcc_0.conda": (
        "631a0431adb3dde7c9599b4dc0f8b8b2c53d2c7bb3b1dc558f66adef0024c907"
    ),
    "kubernetes-helm-4.2.0-h519d9b9_0.conda": "3ffe57d53a8e727ac8c896efad0c2cd334bda2aa9d79332a0b63beccbbff693b",
    f"cni-plugins-{CNI_PLUGINS}-ha8f183a_0.conda": "0bc7985c802700112d0e6de90bebf300518a7bf68d2767b5654ce7f90bc98245",
    f"coredns-{COREDNS}-ha8f183a_0.tar.bz2": "c08a38880c25d4e5ac2be81f308530d3be55a25b7ee6cbeea67552a449273c7e",
}
"""Package file -> SHA-256."""

_PROGRAMS = {
    "usr/local/bin": (
        *("kubeadm", "kubectl", "kubelet", "coredns", "helm"),
        *("kube-apiserver", "kube-controller-manager", "kube-proxy", "kube-scheduler"),
    ),
    "opt/cni/bin": ("bandwidth", "host-local", "loopback", "portmap", "ptp"),
}
_UNUSED = ("/usr/share/doc/*", "/usr/share/locale/*/*", "/usr/lib/*/libLLVM*", "/usr/lib/*/libz3*", "*/bitcode/*")
_MMDEBSTRAP = (
    *("mmdebstrap", "--mode=root", "--variant=essential", f"--include={','.join(_DEBIAN)}"),
    '--aptopt=Acquire::Retries "3"',
    "--dpkgopt=force-unsafe-io",
    *(f"--dpkgopt=path-exclude={pattern}" for pattern in _UNUSED),
    '--customize-hook=rm -rf "$1"/etc/ssh/ssh_host_* "$1"/var/lib/postgresql/* "$1"/var/lib/etcd',
    '--customize-hook=chroot "$1" usermod --uid 1000 postgres',
    '--customize-hook=chroot "$1" useradd --create-home --uid 1001 --password "*" ubuntu',
)
_KEEP_DOWNLOADS = (
    '--setup-hook=mkdir -p "$1"/var/cache/apt/archives && mount --bind "$1"/../downloads "$1"/var/cache/apt/archives',
    '--customize-hook=umount "$1"/var/cache/apt/archives',
    "--skip=essential/unlink",
    "--skip=download/empty",
)
"""Options for mmdebstrap that do not affect the result."""
_TITLE = "node image, first start only"
_PROGRESS_INTERVAL_S = 5


def path() -> Path:
    """Return the cache path of the lab nodes' root file system, which includes a hash of all build inputs."""
    recipe = repr((_SUITE, _MMDEBSTRAP, _CONDA, _PROGRAMS, distribution("patroni").version))
    return cache_directory() / "kubeadm" / hashlib.sha256(recipe.encode()).hexdigest()[:12]


def ensure(progress: Progress) -> Path:
    """Return the path of the nodes' root file system, building it unless it is cached. `check_host` must pass.

    An interrupted build keeps its downloads and finished stages. Only a stalled download times out.

    Raises:
        ProvisionError: a download or an installation failed.
    """
    root = path()
    root.parent.mkdir(mode=0o700, parents=True, exist_ok=True)  # private: it holds setuid programs
    with FileLock(root.parent / "lock"):
        if not root.exists():
            _build(root, progress)
    return root


def debian_version(root: Path, package: str) -> str:
    """Return the upstream version of an installed Debian package, such as "1.7.24"."""
    stanza = (root / "var/lib/dpkg/status").read_text().partition(f"Package: {package}\n")[2]
    return stanza.partition("\nVersion: ")[2].partition("-")[0].partition("~")[0]


def _build(root: Path, progress: Progress) -> None:
    work = root.with_suffix(".build")
    (work / "downloads").mkdir(parents=True, exist_ok=True)
    with _report_progress(work, progress):
        StepRunner(root.parent / "logs", progress).run(
            Step(_TITLE, source, partial(action, work), math.inf)
            for source, action in (("conda-forge", _install_conda), ("Debian", _install_debian))
        )
    staging = work / "debian"
    for folder, programs in _PROGRAMS.items():
        (staging / folder).mkdir(parents=True, exist_ok=True)
        for program in programs:
            if not (target := staging / folder / program).exists():
                next(file for file in (work / "conda").rglob(program) if file.is_file()).rename(target)
    patroni = distribution("patroni").locate_file("patroni")  # pure Python
    shutil.copytree(str(patroni), staging / "opt/python/patroni", dirs_exist_ok=True)
    finish = "/usr/bin/python3 -m compileall -q /opt/python && /usr/bin/chmod -R a+rX /opt /usr/local/bin"
    subprocess.run(["chroot", staging, "/bin/sh", "-c", finish], env={"PATH": search_path()}, check=True)
    staging.rename(root)
    shutil.rmtree(work)


@contextmanager
def _report_progress(work: Path, progress: Progress) -> Iterator[None]:
    """Report the size of the downloads and the number of unpacked Debian packages at intervals."""
    finished = threading.Event()

    def report() -> None:
        while not finished.wait(_PROGRESS_INTERVAL_S):
            with suppress(FileNotFoundError):  # renamed meanwhile
                size = sum(file.stat().st_size for file in work.glob("downloads/**/*"))
                packages = len(list(work.glob("debian*/var/lib/dpkg/info/*.list")))
                progress.stage(f"{_TITLE}: {size // 10**6} MB downloaded, {packages} Debian packages unpacked")

    with ThreadPoolExecutor(1) as pool:
        pool.submit(report)
        try:
            yield
        finally:
            finished.set()


@contextmanager
def _stage(target: Path, work: Path) -> Iterator[Path]:
    """Yield an empty directory in `work`, which becomes `target` if the block succeeds."""
    unfinished = work / f"{target.name}.partial"
    shutil.rmtree(unfinished, ignore_errors=True)
    unfinished.mkdir()
    unfinished.chmod(0o755)
    yield unfinished
    target.parent.mkdir(exist_ok=True)
    unfinished.rename(target)


def _install_debian(work: Path, step: StepContext) -> None:
    if (work / "debian").exists():
        return
    # The namespaces clean up mmdebstrap's mounts and processes even if this process is killed.
    contained = ("setpriv", "--pdeathsig=KILL", "unshare", "--pid", "--kill-child", "--mount-proc")
    mirror = os.environ.get("MESHPROOF_DEBIAN_MIRROR", "").split()
    with _stage(work / "debian", work) as target:
        step.run(
            [*contained, *_MMDEBSTRAP, *_KEEP_DOWNLOADS, _SUITE, str(target), *mirror], env={"PATH": search_path()}
        )


def _install_conda(work: Path, step: StepContext) -> None:
    map_concurrently(partial(_unpack, work, step), _CONDA, limit=6)


def _unpack(work: Path, step: StepContext, package: str) -> None:
    archive, unpacked = work / "downloads" / package, work / "conda" / package
    if unpacked.exists():
        return
    if not archive.exists() or _digest(archive) != _CONDA[package]:
        _download(archive, step)
        if (digest := _digest(archive)) != _CONDA[package]:
            raise ProvisionError("wrong SHA-256", where=package, expected=_CONDA[package], observed=digest)
    with _stage(unpacked, work) as target:
        extract(archive, target)


def _download(archive: Path, step: StepContext) -> None:
    channel = Channel(os.environ.get("MESHPROOF_CONDA_CHANNEL") or "conda-forge")
    step.log(f"downloading {archive.name}")
    with requests.Session() as session, archive.open("wb") as file:
        retry = Retry(total=4, backoff_factor=1, status_forcelist=(429, 500, 502, 503, 504))
        session.mount(channel.base_url, requests.adapters.HTTPAdapter(max_retries=retry))
        response = session.get(f"{channel.base_url}linux-64/{archive.name}", timeout=60, stream=True)
        response.raise_for_status()
        for chunk in response.iter_content(1 << 20):
            step.remaining()  # raises if the build was interrupted
            file.write(chunk)


def _digest(file: Path) -> str:
    with file.open("rb") as content:
        return hashlib.file_digest(content, "sha256").hexdigest()


if __name__ == "__main__":
    try:
        check_host()
        print(ensure(ProgressLog()))  # noqa: T201
    except ProvisionError as error:
        sys.exit(str(error))
