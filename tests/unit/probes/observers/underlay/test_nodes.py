"""Test how the underlay observer parses agent results, sysctl files and Kubernetes objects."""

from datetime import timedelta
from fractions import Fraction
from ipaddress import IPv4Address
from types import SimpleNamespace

import pytest

from meshproof.kube.errors import DeadlineExceeded, ExecFailed
from meshproof.model.facts import (
    ClockOffset,
    CloudNetworks,
    Gap,
    Instance,
    Inventory,
    KernelSetting,
    Node,
    PortRole,
    ProbeEndpoint,
    ProbeOutcome,
)
from meshproof.model.fleet import VantageKind, VantagePoint
from meshproof.model.quantity import parse_quantity, pod_requests
from meshproof.probes.observers.underlay.nodes import (
    public_nodes,
    read_clock,
    read_settings,
    read_trace,
    runner_api_probes,
    ssh_login_as_probe,
    with_persistence,
)
from meshproof.probes.observers.underlay.sysctl import parse_persistence
from meshproof.probes.runtime import vantage_point
from meshproof.probes.runtime.probe_pods import ProbePod

A = ProbeEndpoint("east", "east-1", "east-1", IPv4Address("10.0.1.10"), True)
B = ProbeEndpoint("west", "west-1", "west-1", IPv4Address("10.1.1.10"), True)
HOST = ProbePod("east", "east-1", "meshproof", "probe-1", True, A.address, 20257)
TTL_EXCEEDED, TIMED_OUT = ProbeOutcome.PROHIBITED, ProbeOutcome.DROPPED
FORWARD = KernelSetting("east", "east-1", "net.ipv4.ip_forward", "1")


def hop(address):
    return (TTL_EXCEEDED, address, "time to live exceeded") if address else (TIMED_OUT, None, "no answer")


def test_trace_ends_at_first_reply_from_target():
    responses = [hop("10.0.1.1"), hop(None), (ProbeOutcome.OPEN, None, ""), (ProbeOutcome.OPEN, None, "")]
    trace = read_trace(A, B, responses)
    assert trace.hops == (IPv4Address("10.0.1.1"), None, B.address)
    assert trace.reached


def test_trims_trailing_timeouts():
    trace = read_trace(A, B, [hop("10.0.1.1"), hop(None), hop("203.0.113.1"), hop(None), hop(None)])
    assert trace.hops == (IPv4Address("10.0.1.1"), None, IPv4Address("203.0.113.1"))
    assert (trace.reached, trace.detail) == (False, "no answer")


def test_clock_uses_lowest_rtt():
    rounds = [[100.0, 99.0, 101.0], [102.0, 101.51, 102.02], [103.0, 101.0, 103.5]]
    assert read_clock(HOST, rounds) == ClockOffset("east", "east-1", pytest.approx(0.5), pytest.approx(0.01))


def test_parses_sysctl_values():
    values = {setting.name: setting.value for setting in read_settings(HOST, ["1\n", "0\n"])}
    assert values == {
        "net.ipv4.ip_forward": "1",
        "net.bridge.bridge-nf-call-iptables": "0",
        "module br_netfilter": "loaded",
    }
    values = {setting.name: setting.value for setting in read_settings(HOST, ["1\n", None])}
    assert (values["net.bridge.bridge-nf-call-iptables"], values["module br_netfilter"]) == ("", "")


@pytest.mark.parametrize(
    ("files", "persistent", "known"),
    [(None, None, False), ({}, None, True), ({"net.ipv4.ip_forward": "1"}, "1", True)],
)
def test_persistence_comes_from_files(files, persistent, known):
    setting = with_persistence(FORWARD, files)
    assert (setting.persistent, setting.persistence_known) == (persistent, known)


def files(**contents):
    return "".join(f"\x1e{name}\n{content}" for name, content in contents.items())


@pytest.mark.parametrize(
    ("contents", "value"),
    [
        ({"/etc/sysctl.d/99-k8s.conf": "net.ipv4.ip_forward=1\n"}, "1"),
        ({"/etc/sysctl.d/99-k8s.conf": "# net.ipv4.ip_forward=1\n; net.ipv4.ip_forward=1"}, None),
        ({"/etc/sysctl.d/99-k8s.conf": "-net/ipv4/ip_forward = 1"}, "1"),
        ({"/etc/sysctl.d/99-k8s.conf": "net.ipv4.conf.all.forwarding = 1"}, "1"),
        (
            {
                "/etc/sysctl.d/99-k8s.conf": "net.ipv4.ip_forward=1",
                "/etc/sysctl.d/10-hard.conf": "net.ipv4.ip_forward=0",
            },
            "1",
        ),
        ({"/usr/lib/sysctl.d/50.conf": "net.ipv4.ip_forward=1", "/etc/sysctl.d/50.conf": ""}, None),
        ({"/etc/sysctl.conf": "net.ipv4.ip_forward=0\n", "/etc/sysctl.d/zz.conf": "net.ipv4.ip_forward=1"}, "0"),
        ({"/etc/systemd/system/k3s.service": "[Unit]\n"}, "1"),
        ({"/etc/systemd/system/k3s.service": "", "/etc/sysctl.conf": "net.ipv4.ip_forward=0"}, "1"),
        ({}, None),
    ],
)
def test_last_sysctl_assignment_wins(contents, value):
    assert parse_persistence(files(**contents)).get("net.ipv4.ip_forward") == value


def test_parses_modules_load():
    assert parse_persistence(files(**{"/etc/modules-load.d/k8s.conf": "overlay\nbr_netfilter\n"})) == {
        "module br_netfilter": "loaded"
    }
    assert parse_persistence(files(**{"/etc/modules-load.d/k8s.conf": "# br_netfilter\n"})) == {}


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("2", 2),
        (2, 2),
        ("500m", Fraction(1, 2)),
        ("1.5Gi", 3 << 29),
        (".5", Fraction(1, 2)),
        ("128974848", 128974848),
        ("129e6", 129000000),
        ("1E3", 1000),
        ("129M", 129000000),
        ("123Mi", 123 << 20),
        ("4E", 4 * 10**18),
        ("100n", Fraction(1, 10**7)),
        ("3800000k", 3800000000),
    ],
)
def test_parses_quantities_exactly(text, value):
    assert parse_quantity(text) == value


@pytest.mark.parametrize("text", ["", "much", "inf", "nan", "12KI", "1ni", "--1", "1mi"])
def test_rejects_invalid_quantity(text):
    with pytest.raises(ValueError, match="not a quantity"):
        parse_quantity(text)


def resources(**quantities):
    return {"resources": {kind: {"cpu": cpu, "memory": memory} for kind, (cpu, memory) in quantities.items()}}


def test_sums_container_requests():
    spec = {
        "containers": [resources(requests=("250m", "64Mi")), resources(limits=("1", "1Gi")), {}],
        "initContainers": [
            resources(requests=("1500m", "32Mi")),
            {**resources(requests=("100m", "1Mi")), "restartPolicy": "Always"},
        ],
    }
    assert pod_requests({"spec": spec}) == {"cpu": 1500, "memory": (64 + 1024 + 1) << 20}


# --- from outside ---------------------------------------------------------------------------------------------------


def inventory(*gaps, external=None):
    return Inventory((Node("east", "east-1", A.address, True, external_ip=external),), (), (), gaps=gaps)


def mesh(command):
    return SimpleNamespace(
        fleet=SimpleNamespace(vantage_points=(VantagePoint(VantageKind.ADMIN, "administrator", command),)),
        regions=("east",),
        cluster=lambda _region: SimpleNamespace(server="https://api.east.example:6443"),
    )


def test_runner_api_access_counts_as_admin_probe():
    (probe,) = runner_api_probes(mesh(()), inventory())
    assert (probe.vantage, probe.role, probe.address, probe.port) == (
        VantageKind.ADMIN,
        PortRole.API_SERVER,
        "api.east.example",
        6443,
    )
    assert probe.outcome is ProbeOutcome.OPEN


def test_ignores_runner_if_admin_host_is_remote():
    assert list(runner_api_probes(mesh(("ssh", "elsewhere")), inventory())) == []


def test_ignores_unreachable_api_server():
    assert list(runner_api_probes(mesh(()), inventory(Gap("east", "nodes", "no answer")))) == []


@pytest.mark.parametrize(
    ("by_cloud", "by_cluster", "public"),
    [("198.51.100.7", "198.51.100.8", "198.51.100.7"), (None, "198.51.100.8", "198.51.100.8"), (None, None, None)],
)
def test_prefers_public_address_from_cloud(by_cloud, by_cluster, public):
    def address(text):
        return IPv4Address(text) if text else None

    networks = CloudNetworks((), instances=(Instance("east", "i-0123", A.address, address(by_cloud)),))
    instances = public_nodes(networks, inventory(external=address(by_cluster)).nodes)
    assert [str(instance.public_address) for instance in instances] == ([public] if public else [])
    assert all(instance.node == "east-1" for instance in instances)


@pytest.mark.parametrize(
    ("error", "outcome"),
    [
        (None, ProbeOutcome.OPEN),
        (ExecFailed("east-1: Connection refused"), ProbeOutcome.INCONCLUSIVE),
        (ExecFailed("east-1: ssh did not get through: Permission denied (publickey)"), ProbeOutcome.INCONCLUSIVE),
        (DeadlineExceeded("east-1: no end within 20 s"), ProbeOutcome.INCONCLUSIVE),
    ],
)
def test_classifies_ssh_errors(error, outcome):
    node = VantagePoint(VantageKind.NODE, "east-1", ("ssh", "east-1"), "east", A.address)
    assert ssh_login_as_probe(node, error).outcome is outcome


JUMP_FAILED = "\r\nConnection closed by UNKNOWN port 65535"


@pytest.mark.parametrize(
    ("arguments", "stderr", "outcome"),
    [
        ("node", "ssh: connect to host 10.0.1.10 port 22: Connection refused", "refused"),
        ("node", "ssh: connect to host node port 22: Connection timed out", "dropped"),
        ("node", "ssh: connect to host node port 22: Operation timed out", "dropped"),
        ("node", "sign_and_send_pubkey: signing failed: agent refused operation", "inconclusive"),
        ("node", "Error connecting to agent: Connection refused", "inconclusive"),
        ("node", "Connection timed out during banner exchange", "inconclusive"),
        ("-J bastion node", "ssh: connect to host bastion port 22: Connection refused" + JUMP_FAILED, "inconclusive"),
        ("-J bastion node", "channel 0: open failed: connect failed: Connection refused" + JUMP_FAILED, "refused"),
        ("bastion ssh admin@node", "ssh: connect to host bastion port 22: Connection refused", "inconclusive"),
        ("bastion ssh admin@node", "ssh: connect to host node port 22: Connection refused", "refused"),
    ],
)
def test_only_a_failed_connection_to_the_node_is_conclusive(tmp_path, arguments, stderr, outcome):
    ssh = tmp_path / "ssh"
    ssh.write_text(f"echo '{stderr}\r' >&2; exit 255")
    node = VantagePoint(VantageKind.NODE, "east-1", ("sh", str(ssh), *arguments.split()), "east", A.address)
    with pytest.raises(ExecFailed) as raised:
        vantage_point.run(node, ["true"], within=timedelta(minutes=1))
    assert ssh_login_as_probe(node, raised.value).outcome is ProbeOutcome(outcome)
