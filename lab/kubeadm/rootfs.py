"""The nodes' root file system: Debian packages and pinned conda-forge programs, built once into a cache.

`python -m lab.kubeadm.rootfs` builds it ahead of time and prints its path.
"""

from __future__ import annotations

import hashlib
import os
import platform
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from importlib.metadata import distribution
from pathlib import Path

from filelock import FileLock

from lab.database.standin import POSTGRESQL
from lab.runtime.host import LabUnavailableError, search_path
from provision.errors import ProvisionError
from provision.progress import NoProgress, Progress
from provision.steps import Step, StepContext, StepRunner
from storage.cache import cache_directory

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
_BUILD_TIMEOUT_S = 1200


def path() -> Path:
    """Return the cache path of the root file system, which includes a hash of all build inputs."""
    recipe = repr((_SUITE, _MMDEBSTRAP, _CONDA, _PROGRAMS, distribution("patroni").version))
    return cache_directory() / "kubeadm" / hashlib.sha256(recipe.encode()).hexdigest()[:12]


def ensure(progress: Progress) -> Path:
    """Return the root file system, building it unless it is cached. An interrupted build starts over.

    Raises:
        ProvisionError: this machine cannot run `lab:kubeadm`, or a download failed.
    """
    if (platform.system(), platform.machine(), os.geteuid()) != ("Linux", "x86_64", 0):
        raise LabUnavailableError(
            "lab:kubeadm cannot run here",
            expected="root on Linux x86_64",
            observed=f"user {os.geteuid()} on {platform.system()} {platform.machine()}",
            remedy="use sudo or a virtual machine; lab:aws-calico and lab:azure-cilium need no privileges",
        )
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
    for interrupted in root.parent.glob("build-*"):
        shutil.rmtree(interrupted, ignore_errors=True)
    with tempfile.TemporaryDirectory(prefix="build-", dir=root.parent) as scratch:
        staging, conda = Path(scratch, "root"), Path(scratch, "conda")
        StepRunner(root.parent / "logs", progress).run(
            Step("install node packages, first start only", source, action, _BUILD_TIMEOUT_S)
            for source, action in (
                ("conda-forge", partial(_install_conda, conda)),
                ("Debian", partial(_install_debian, staging)),
            )
        )
        for folder, programs in _PROGRAMS.items():
            (staging / folder).mkdir(parents=True, exist_ok=True)
            for program in programs:
                next(file for file in conda.rglob(program) if file.is_file()).rename(staging / folder / program)
        # The same Patroni as in the other labs; it is pure Python.
        shutil.copytree(str(distribution("patroni").locate_file("patroni")), staging / "opt/python/patroni")
        finish = "/usr/bin/python3 -m compileall -q /opt/python && /usr/bin/chmod -R a+rX /opt /usr/local/bin"
        subprocess.run(["chroot", staging, "/bin/sh", "-c", finish], env={"PATH": search_path()}, check=True)
        staging.rename(root)


def _install_debian(target: Path, step: StepContext) -> None:
    if not shutil.which("mmdebstrap"):
        raise LabUnavailableError("mmdebstrap is not installed", remedy="make setup, or apt-get install mmdebstrap")
    # The namespaces clean up mmdebstrap's mounts and processes even if this process is killed.
    contained = ("setpriv", "--pdeathsig=KILL", "unshare", "--pid", "--kill-child", "--mount-proc")
    mirror = os.environ.get("MESHPROOF_DEBIAN_MIRROR", "").split()
    step.run([*contained, *_MMDEBSTRAP, _SUITE, str(target), *mirror], env={"PATH": search_path()})


def _install_conda(target: Path, step: StepContext) -> None:
    target.mkdir()
    with ThreadPoolExecutor() as pool:
        list(pool.map(partial(_unpack, target, step), _CONDA))


def _unpack(target: Path, step: StepContext, package: str) -> None:
    import requests
    from rattler import Channel
    from rattler.package_streaming import extract
    from urllib3 import Retry

    channel = Channel(os.environ.get("MESHPROOF_CONDA_CHANNEL") or "conda-forge")
    step.log(f"downloading {package}")
    with requests.Session() as session:
        retry = Retry(total=4, backoff_factor=1, status_forcelist=(429, 500, 502, 503, 504))
        session.mount(channel.base_url, requests.adapters.HTTPAdapter(max_retries=retry))
        response = session.get(f"{channel.base_url}linux-64/{package}", timeout=60)
    response.raise_for_status()
    if (digest := hashlib.sha256(response.content).hexdigest()) != _CONDA[package]:
        raise ProvisionError("wrong SHA-256", where=package, expected=_CONDA[package], observed=digest)
    (target / package).write_bytes(response.content)
    extract(target / package, target / digest)


if __name__ == "__main__":
    try:
        print(ensure(NoProgress()))  # noqa: T201
    except ProvisionError as error:
        sys.exit(str(error))
