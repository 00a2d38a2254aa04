"""Which of the lab's own components run beside a pod network."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from meshproof.lab.kubeadm import agents
from meshproof.lab.topology import aws_calico, azure_cilium, kubeadm, with_real_cni


@pytest.mark.parametrize(
    ("topology", "enforced"),
    [(kubeadm("x"), True), *((with_real_cni(build("x")), False) for build in (aws_calico, azure_cilium))],
)
def test_own_enforcer_runs_only_with_native_routing(monkeypatch, topology, enforced):
    monkeypatch.setattr(agents, "_enforce_policy", enforcer := AsyncMock())
    monkeypatch.setattr(agents, "name_pod_namespaces", naming := AsyncMock())
    asyncio.run(agents._serve(None, topology, {}))
    assert (enforcer.called, naming.called) == (enforced, not enforced)
