"""Attach, replay, heal and cloud provisioning need neither Linux nor the lab on the runner."""

import os
import re
import socket
import subprocess
import sys
from ipaddress import IPv4Address
from pathlib import Path

import psutil
import pytest

from meshproof.model.facts import Instance, PortRole, ProbeOutcome
from meshproof.model.fleet import VantageKind, VantagePoint
from meshproof.probes.observers.underlay.nodes import _probe_from_vantage
from meshproof.provision.process import Process

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
PACKAGES = ("meshproof", "fixtures", "probes", "provision", "suites")
LINUX_CODE = ("probes/agent/", "provision/incluster/", "provision/providers/lab.py", "meshproof/cli/commands/lab.py")
SOURCES = [
    name
    for package in PACKAGES
    for path in sorted((ROOT / package).rglob("*.py"))
    if not (name := str(path.relative_to(ROOT))).startswith(LINUX_CODE)
]

LINUX_ONLY = re.compile(
    r"""["']/(?:proc|sys|dev/shm)\b | ["']127\.0\.0\.(?![01]\b)\d+ | \b(?:
    ctypes | prctl | setpriv | setns | unshare | epoll | EPOLL\w+ | EpollSelector
    | (?:pid|mem|event|timer)fd\w* | [gs]etxattr | posix_fa\w+
    | sched_[gs]etaffinity | cpu_affinity | prlimit | pipe2 | fdatasync | waitid | sigtimedwait | sigwaitinfo
    | O_(?:PATH|TMPFILE|DIRECT|NOATIME) | CLOCK_BOOTTIME | AF_(?:NETLINK|PACKET) | SOCK_(?:NONBLOCK|CLOEXEC)
    | TCP_(?:KEEPIDLE|USER_TIMEOUT|INFO|QUICKACK|CORK) | SO_(?:MARK|PEERCRED|BINDTODEVICE) | MSG_(?:MORE|ERRQUEUE)
    )\b""",
    re.VERBOSE,
)
ALLOWED = {
    *(("fixtures/workers.py", name) for name in ('"/proc', '"/sys', "sched_getaffinity")),  # only where they exist
    ("probes/observers/reachability/conntrack.py", '"/proc'),  # read on the node
    ("probes/observers/underlay/nodes.py", '"/proc'),  # read on the node
    ("probes/observers/underlay/tcp_md5.py", '"/proc'),  # read on the node
}
NOT_IMPORTABLE = ("meshproof.lab", "meshproof.probes.agent", "asyncssh", "grpclib", "patroni", "rattler", "pyroute2")


def test_runner_code_names_no_linux_only_interface():
    found = {(name, match) for name in SOURCES for match in LINUX_ONLY.findall((ROOT / name).read_text())}
    assert found == ALLOWED


def test_runner_code_imports_without_the_lab_and_the_agent():
    modules = [name.removesuffix(".py").removesuffix("/__init__").replace("/", ".") for name in SOURCES]
    imports = ", ".join(
        f"meshproof.{module.removeprefix('meshproof.')}"
        for module in modules
        if "." in module and "__main__" not in module
    )
    script = f"import sys; sys.modules.update(dict.fromkeys({NOT_IMPORTABLE})); import {imports}"
    subprocess.run([sys.executable, "-c", script], cwd=ROOT, check=True)


def test_the_runner_probes_ports_without_starting_the_agent(monkeypatch):
    monkeypatch.delattr(subprocess, "Popen")
    loopback = IPv4Address("127.0.0.1")
    node = Instance("east", "node-1", loopback, loopback)
    with socket.create_server((str(loopback), 0)) as listening, socket.socket() as closed:
        closed.bind((str(loopback), 0))
        targets = [(node, PortRole.SSH, listener.getsockname()[1]) for listener in (listening, closed)]
        probes = _probe_from_vantage(VantagePoint(VantageKind.ADMIN, "this machine", ()), targets)
    assert [probe.outcome for probe in probes] == [ProbeOutcome.OPEN, ProbeOutcome.REFUSED]


def test_process_identity_is_the_same_in_another_process_and_after_a_clock_step(monkeypatch):
    script = f"from meshproof.provision.process import Process; print(Process.of({os.getpid()}).birth)"
    birth = subprocess.check_output([sys.executable, "-c", script], cwd=ROOT, text=True).strip()
    stepped = psutil.boot_time() + 3600
    monkeypatch.setattr(psutil._psplatform, "boot_time", lambda: stepped)
    assert Process(os.getpid(), birth).alive
    assert not Process(os.getppid(), birth).alive
