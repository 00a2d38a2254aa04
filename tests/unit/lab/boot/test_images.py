"""The mapping from container images to host programs."""

import os
from pathlib import Path

import pytest

from lab.boot.images import UnknownImageError, container_argv, container_programs
from lab.database import standin
from lab.runtime import host
from lab.runtime.host import LabUnavailableError, coredns_program, coredns_version, etcd_program


def test_command_overrides_entrypoint():
    container = {"image": "registry.k8s.io/pause:3.8", "command": ["sleep"], "args": ["5"]}
    assert container_argv(container) == ["sleep", "5"]


def test_python_resolves_to_existing_interpreter():
    program, *rest = container_argv({"image": "python:3.12-slim", "command": ["python3", "-c", "pass"]})
    assert Path(program).exists()
    assert rest == ["-c", "pass"]


@pytest.mark.parametrize(
    ("image", "program"),
    [
        ("docker.io/calico/node:v3.24.5", "bird"),
        ("localhost:5000/calico/node", "bird"),
        ("registry.k8s.io/pause@sha256:00", "sleep"),
        ("quay.io/cilium/cilium:v1.16.5", "sleep"),
        ("quay.io/cilium/clustermesh-apiserver:v1.16.5", "sleep"),
        ("quay.io/cilium/etcd:v3.5.1", "etcd"),
    ],
)
def test_image_maps_to_host_program(image, program):
    assert program in " ".join(container_argv({"image": image}))


def test_unknown_image_has_remedy():
    with pytest.raises(UnknownImageError, match=r"nginx:1: .*`command`"):
        container_argv({"image": "nginx:1"})


def test_cilium_image_provides_cli():
    agent = container_programs({"image": "quay.io/cilium/cilium:v1.16.5"})
    assert agent.keys() == {"cilium", "cilium-dbg", "cilium-health"}
    assert all(os.access(program, os.X_OK) for program in agent.values())
    assert "cilium-dbg" not in container_programs({"image": "quay.io/cilium/cilium:v1.14.19@sha256:00"})
    assert "cilium-dbg" in container_programs({"image": "quay.io/cilium/cilium"})
    assert container_programs({"image": "registry.k8s.io/pause:3.8"}) == {}


def test_finds_etcd_in_kubebuilder_assets(monkeypatch, tmp_path):
    program = tmp_path / "etcd"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    etcd_program.cache_clear()
    monkeypatch.setenv("KUBEBUILDER_ASSETS", str(tmp_path))
    try:
        assert container_programs({"image": "quay.io/cilium/etcd:v3.5.1"}) == {"etcd": program}
    finally:
        etcd_program.cache_clear()


def test_missing_etcd_has_remedy(monkeypatch, tmp_path):
    etcd_program.cache_clear()
    monkeypatch.setattr(host, "search_path", lambda: str(tmp_path))
    monkeypatch.delenv("KUBEBUILDER_ASSETS", raising=False)
    with pytest.raises(LabUnavailableError, match="etcd-server"):
        etcd_program()


COREDNS = "registry.k8s.io/coredns/coredns:v1.9.3"


@pytest.fixture
def coredns(monkeypatch, tmp_path):
    """A fake CoreDNS that only prints its version."""
    program = tmp_path / "given" / "coredns"
    program.parent.mkdir()
    program.write_text("#!/bin/sh\necho CoreDNS-1.99.0; echo linux/amd64, go1.99\n")
    program.chmod(0o755)
    monkeypatch.setenv(host.COREDNS_VARIABLE, str(program))
    return program


def test_falls_back_to_pdns_recursor(monkeypatch, tmp_path):
    monkeypatch.delenv(host.COREDNS_VARIABLE, raising=False)
    monkeypatch.setattr(host, "search_path", lambda: str(tmp_path))
    assert "pdns_recursor" in container_argv({"image": COREDNS})[-1]
    assert container_programs({"image": COREDNS}) == {}


def test_uses_configured_coredns(coredns):
    container = {"image": COREDNS}
    assert "exec coredns -conf Corefile" in container_argv(container)[-1]
    assert container_programs(container) == {"coredns": coredns}
    assert coredns_version() == "CoreDNS 1.99.0"


def test_coredns_is_found_on_the_path(coredns, monkeypatch):
    monkeypatch.delenv(host.COREDNS_VARIABLE)
    monkeypatch.setattr(host, "search_path", lambda: str(coredns.parent))
    assert coredns_program() == coredns


def test_rejects_missing_or_broken_coredns(coredns, monkeypatch):
    coredns.write_text("#!/bin/sh\nexit 1\n")
    with pytest.raises(LabUnavailableError, match="cannot run CoreDNS"):
        coredns_version()
    monkeypatch.setenv(host.COREDNS_VARIABLE, "/no/such/program")
    with pytest.raises(LabUnavailableError, match="CoreDNS not found"):
        coredns_program()


def test_postgresql_image_execs_patroni():
    image = {"image": standin.member_image()}
    assert {"/opt/python", "/etc/passwd"} == set(container_programs(image))
    setup, command = container_argv(image)[-1].split("\nexec ")
    assert "cp -f" in setup
    assert " -m patroni " in command
    assert command.strip().endswith("/etc/patroni/patroni.yaml")


def test_cockroach_binary_is_at_vendor_path(tmp_path, monkeypatch):
    program = tmp_path / "cockroach"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    monkeypatch.setenv(host.COCKROACH_VARIABLE, str(program))
    assert container_programs({"image": "cockroachdb/cockroach:lab"}) == {"/cockroach/cockroach": program}
