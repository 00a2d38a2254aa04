"""NET-DNS-007 in a database image whose `getent` is missing or unusable. The real script runs in a real shell."""

import subprocess
from ipaddress import IPv4Address

import pytest

from meshproof.model.facts import DatabasePodDns, Dns
from meshproof.probes.observers.dns.resolution import MEMBER_SCRIPT, read_member
from meshproof.suites.dns.test_resolution import test_short_names_resolve_inside_database_pods
from tests.topologies import aws_calico


@pytest.mark.parametrize(
    ("getent", "outcome", "reason"),
    [
        (None, "inconclusive", "getent is not installed"),
        ("echo 'Unknown database: ahostsv4'; exit 1", "inconclusive", "exit code 1"),
        ("exit 2", "violated", "does not resolve"),
        ("echo 192.168.0.9 STREAM $2; echo 192.168.0.9 DGRAM", "met", ""),
    ],
)
def test_unusable_getent_is_inconclusive(tmp_path, getent, outcome, reason):
    hostname = "echo cockroachdb-0.cockroachdb.us-east-1.svc.cluster.local"
    for name, script in {"hostname": hostname, **({"getent": getent} if getent else {})}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    command = ["/bin/sh", "-c", MEMBER_SCRIPT, "sh", "cockroachdb-0.cockroachdb.us-east-1"]
    output = subprocess.run(command, env={"PATH": str(tmp_path)}, capture_output=True, text=True, check=True).stdout
    pod = DatabasePodDns("us-east-1", "cockroachdb-0", "us-east-1", IPv4Address("192.168.0.9"), ready=True)
    verdict = test_short_names_resolve_inside_database_pods(
        aws_calico("demo").plan, Dns(members=(read_member(pod, output.splitlines()),))
    )
    assert verdict.outcome.value == outcome
    assert reason in verdict.observed
