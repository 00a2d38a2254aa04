"""Each lab profile as a newcomer meets it, and the Calico stand-in against captures of real Calico."""

import os
import re
import subprocess
import sys
from collections import Counter
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

import pytest

from meshproof.analysis.parsers.bird import parse_protocols, parse_routes
from meshproof.lab.admin import RunningLabAdmin, node_location
from meshproof.lab.topology import TOPOLOGIES, aws_calico
from meshproof.provision.lab_options import AWS_CALICO
from tests.cases.real_calico.captured_mesh import capture
from tests.shared_lab import LabSpec
from tests.trials.default_access import copy_certificates
from tests.trials.faults.steps.calico import birdcl

pytestmark = pytest.mark.timeout(900)
on_calico = pytest.mark.parametrize("lab", [AWS_CALICO], indirect=True)

REFLECTOR, WORKER = aws_calico("captured").regions[0].nodes
"""The captures are from the same two nodes of a mesh with the same addresses."""
REGIONS = aws_calico("captured").plan.regions


@pytest.fixture(scope="module")
def lab(request, shared_lab):
    return RunningLabAdmin(shared_lab.get(LabSpec(request.param, database=True)).state.name)


@pytest.mark.parametrize("lab", sorted(TOPOLOGIES, key=lambda name: name != AWS_CALICO), indirect=True)
def test_run_passes_with_the_unedited_output_of_init(lab, tmp_path):
    def meshproof(*arguments):
        variables = {**os.environ, "KUBECONFIG": str(lab.folder.admin_kubeconfig)}
        command = [sys.executable, "-m", "meshproof", *arguments]
        return subprocess.run(command, cwd=Path(__file__).parents[2], env=variables).returncode

    draft = tmp_path / "draft.yaml"
    contexts = [f"--context={region.name}" for region in lab.plan.regions]
    login = f"--certs-dir={copy_certificates(lab, tmp_path / 'certs')}"
    assert meshproof("init", *contexts, login, f"--output={draft}") == 0
    assert meshproof("run", draft, f"--reports={tmp_path}") == 0


def destination(prefix):
    """Describe a prefix without its position in the pool, which real Calico chooses at random."""
    for region in REGIONS:
        if prefix.subnet_of(region.pod_cidr):
            return f"/{prefix.prefixlen} of {region.name}"
    return str(prefix)


def service_region(prefix):
    return next((region for region in REGIONS if prefix == region.service_cidr), None)


def fib(ip_route):
    """Return the distinct routes. Any node of a cluster may be the next hop for its service CIDR."""
    routes = set()
    # BIRD 2 adds a metric.
    for line in re.sub(r" metric 32|cali\w+", "", ip_route.replace("default", "0.0.0.0/0")).splitlines():
        before, text, after = re.match(r"(blackhole )?(\S+)(.*)", line).groups()
        if region := service_region(prefix := IPv4Network(text)):
            gateway = after.split()[1]
            assert IPv4Address(gateway) in region.node_cidr
            after = after.replace(gateway, "NODE")
        routes.add((before, destination(prefix), *after.split()))
    return routes


@on_calico
def test_kernel_routes_equal_those_of_real_calico(lab):
    assert fib(lab.run(node_location(WORKER), ["ip", "route"]).out) == fib(capture("ip-route.txt"))


@on_calico
def test_bgp_routes_equal_those_of_real_calico(lab):
    def learned(output):
        best = (route for route in parse_routes(output) if route.best and route.protocol.startswith("Node_"))
        return Counter((destination(route.prefix), route.protocol) for route in best)

    assert learned(birdcl(lab, WORKER, "show", "route")) == learned(capture("bird-route.txt"))


@on_calico
def test_bgp_sessions_equal_those_of_real_calico(lab):
    def sessions(output):
        return {
            protocol.name: (bgp.state, bgp.peer_address, bgp.peer_as, bgp.reflector_client, bgp.hold_time)
            for protocol in parse_protocols(output)
            if (bgp := protocol.bgp)
        }

    output = birdcl(lab, REFLECTOR, "show", "protocols", "all")
    assert sessions(output) == sessions(capture("bird-protocols-all.txt"))
