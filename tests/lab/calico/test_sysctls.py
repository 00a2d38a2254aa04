"""Nodes and their containers cannot change the host's sysctls."""

import json

import pytest

from meshproof.lab.kubeadm.images import PYTHON

NODE = "us-east-1/node-1"
# It only opens the files: a write could change the host for good. The plain files in place of sysctls are not empty.
LIST_WRITABLE = """
import os, sys
for top in sys.argv[1:]:
    for folder, _, names in os.walk(top):
        for path in (os.path.join(folder, name) for name in names):
            try:
                os.close(os.open(path, os.O_WRONLY))
            except OSError:
                continue
            if not os.stat(path).st_size:
                print(path.partition("/sys/")[2])
"""


def assert_only_namespaced(result):
    assert result.returncode == 0, result.stderr
    writable = set(result.stdout.split())
    assert "net/ipv4/ip_forward" in writable
    assert {key for key in writable if not key.startswith("net/")} <= {"kernel/hostname"}


@pytest.fixture(scope="module")
def privileged_pod(at):
    """A privileged pod that also has the node's /proc and /proc/sys/kernel under /host and /part."""
    volumes = {"host": "/proc", "part": "/proc/sys/kernel"}
    container = {
        "name": "main",
        "image": PYTHON,
        "command": ["sleep", "infinity"],
        "securityContext": {"privileged": True},
        "volumeMounts": [{"name": name, "mountPath": f"/{name}{path}"} for name, path in volumes.items()],
    }
    spec = {
        "containers": [container],
        "volumes": [{"name": name, "hostPath": {"path": path}} for name, path in volumes.items()],
        "terminationGracePeriodSeconds": 0,
    }
    at(NODE, "kubectl", "run", "sysctls", f"--image={PYTHON}", f"--overrides={json.dumps({'spec': spec})}")
    ready = at(NODE, "kubectl", "wait", "--for=condition=Ready", "pod/sysctls", "--timeout=2m")
    yield ready
    at(NODE, "kubectl", "delete", "pod", "sysctls")


def test_node_can_write_only_namespaced_sysctls(at):
    assert_only_namespaced(at(NODE, "python3", "-c", LIST_WRITABLE, "/proc/sys"))


def test_privileged_container_can_write_only_namespaced_sysctls(at, privileged_pod):
    assert privileged_pod.returncode == 0, privileged_pod.stderr
    command = ("python3", "-c", LIST_WRITABLE, "/proc/sys", "/host/proc/sys", "/part/proc/sys")
    assert_only_namespaced(at(NODE, "kubectl", "exec", "sysctls", "--", *command))
