"""Attach takes clusters as they are, and says plainly which one it cannot use and why."""

from __future__ import annotations

import json
import socket
import ssl
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ipaddress import IPv4Address
from pathlib import Path
from threading import Thread

import pytest
import yaml
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from analysis.core.fleet import Capability, DatabaseAccess, Fleet, Outpost, Stand
from analysis.core.plan import Cni
from analysis.facts import Gap
from provision.environment.model import Environment
from provision.errors import ProvisionError, UnreachableError
from provision.identity import CNI_GROUPS, FOLLOWED
from provision.progress import NoProgress
from provision.provider import allow_disruption, provider_for
from provision.providers.lab import lab_environment

REGIONS = ("us-east-1", "us-east-2", "us-west-1")
CLOUD = Path(__file__).parents[3] / "recordings" / "aws-calico" / "facts" / "networks.json"


class ApiServer:
    """As much of an API server as attach asks of one, with a certificate of its own."""

    def __init__(
        self,
        folder: Path,
        uid: str,
        *,
        status: int = 200,
        nodes_status: int = 200,
        cni: Cni = Cni.CALICO_BGP,
        follows: str = "",
        version: str = "v1.31.4",
    ) -> None:
        def answer(handler: BaseHTTPRequestHandler) -> None:
            known = {
                "/api/v1/namespaces/kube-system": (status, {"metadata": {"uid": uid}}),
                "/version": (200, {"gitVersion": version}),
                f"/apis/{CNI_GROUPS[cni]}": (200, {"kind": "APIResourceList"}),
                "/api/v1/nodes": (nodes_status, {"items": [_node(uid)]}),
            }
            if follows:
                known[FOLLOWED[-1]] = (200, {"items": [{"metadata": {"name": follows}}]})
            code, body = known.get(handler.path, (404, {}))
            if code != 200:
                body = {"kind": "Status", "message": f"the server says {code}"}
            data = json.dumps(body).encode()
            handler.send_response(code)
            handler.send_header("Content-Type", "application/json")
            handler.send_header("Content-Length", str(len(data)))
            handler.end_headers()
            handler.wfile.write(data)

        handler = type("Handler", (BaseHTTPRequestHandler,), {"do_GET": answer, "log_message": lambda *_: None})
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), handler)
        self.certificate = _certificate(folder / f"{self._server.server_port}.pem")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.certificate)
        self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        self.url = f"https://127.0.0.1:{self._server.server_port}"

    @contextmanager
    def running(self) -> Iterator[ApiServer]:
        thread = Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield self
        finally:
            self._server.shutdown()
            self._server.server_close()
            thread.join()


def _node(uid: str) -> dict[str, object]:
    return {
        "metadata": {"name": f"node-of-{uid}"},
        "status": {
            "addresses": [
                {"type": "Hostname", "address": "node"},
                {"type": "InternalIP", "address": "fd00::7"},
                {"type": "InternalIP", "address": "10.0.1.7"},
            ]
        },
    }


def _certificate(path: Path) -> Path:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, path.stem)])
    now = datetime.now(UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(hours=1))
        .not_valid_after(now + timedelta(hours=1))
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(IPv4Address("127.0.0.1"))]), critical=False)
        .sign(key, hashes.SHA256())
    )
    path.write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        + certificate.public_bytes(serialization.Encoding.PEM)
    )
    return path


def attached(profile: str) -> Environment:
    """The environment of a lab, as one that somebody else brought up."""
    return Environment.model_validate(lab_environment(profile).model_dump(by_alias=True, exclude={"provider"}))


ATTACHED = attached("aws-calico")
Attach = Callable[..., Fleet]


@pytest.fixture
def attach(tmp_path: Path) -> Iterator[Attach]:
    """Bring up an environment of three API servers; each may be spoilt, and the kubeconfig may point elsewhere."""
    with ExitStack() as stack:

        def up(
            described: Environment = ATTACHED,
            *,
            spoilt: dict[str, dict[str, object]] | None = None,
            urls: dict[str, str] | None = None,
            trust: dict[str, str] | None = None,
            **settings: object,
        ) -> Fleet:
            cni = described.cni.kind
            regions = [region.name for region in described.regions]
            servers = {
                region: stack.enter_context(
                    ApiServer(
                        tmp_path, **({"uid": f"uid-{region}", "cni": cni} | (spoilt or {}).get(region, {}))
                    ).running()
                )
                for region in regions
            }
            kubeconfig = {
                "apiVersion": "v1",
                "kind": "Config",
                "clusters": [
                    {
                        "name": region,
                        "cluster": {
                            "server": (urls or {}).get(region, server.url),
                            "certificate-authority": str(servers[(trust or {}).get(region, region)].certificate),
                        },
                    }
                    for region, server in servers.items()
                ],
                "users": [{"name": "verifier", "user": {"token": "t"}}],
                "contexts": [
                    {"name": region, "context": {"cluster": region, "user": "verifier"}} for region in regions
                ],
            }
            path = tmp_path / "kubeconfig"
            path.write_text(yaml.safe_dump(kubeconfig))
            base = described.model_dump(by_alias=True) | {"name": "prod", "kubeconfig": path}
            environment = Environment.model_validate(base | settings)
            return provider_for(environment).up(environment, folder=tmp_path, progress=NoProgress())

        yield up


def test_three_clusters_become_a_fleet(attach: Attach, tmp_path: Path) -> None:
    fleet = attach(probes={"image": "registry.example/python:3.12", "namespace": "probing", "pull_secret": "registry"})
    assert fleet.provider == "attach"
    assert [(handle.region, handle.context) for handle in fleet.clusters] == [(name, name) for name in REGIONS]
    assert fleet.cluster("us-east-1").kubeconfig == str(tmp_path / "kubeconfig")
    assert (fleet.probe_image, fleet.probe_namespace) == ("registry.example/python:3.12", "probing")
    assert fleet.probe_pull_secret == "registry"
    assert fleet.plan.name == "prod"


def test_capabilities_follow_the_environment_file(attach: Attach) -> None:
    least = {"egress": None, "database": None, "policy": None, "probes": {"host_network": False}}
    assert attach(**least).capabilities == {Capability.BGP, Capability.FEDERATION}
    most = {"outside": {"command": ["ssh", "vantage"]}, "ssh": {"user": "ubuntu"}, "probes": {"capture": True}}
    assert attach(**most).capabilities == {
        Capability.BGP,
        Capability.NODE_PROBES,
        Capability.PACKET_CAPTURE,
        Capability.EGRESS_TARGET,
        Capability.OUTSIDE,
        Capability.NODE_SHELL,
        Capability.FEDERATION,
        Capability.DATABASE_PODS,
        Capability.DATABASE_WORKLOAD,
        Capability.POLICY,
    }


def test_a_cluster_mesh_is_a_federation(attach: Attach) -> None:
    """What MESH-CP asks of the clusters' stores needs this, and would not apply to any real mesh without it."""
    assert {Capability.TUNNEL_MAP, Capability.FEDERATION} <= attach(attached("azure-cilium")).capabilities


def test_nothing_is_beyond_attach(attach: Attach, tmp_path: Path) -> None:
    """A capability that no attached environment has would quietly exempt every real one from what needs it."""
    access = {"user": "verifier", "ca_file": str(tmp_path / "ca.crt"), "password_file": str(tmp_path / "password")}
    most = attach(
        outside={"command": ["ssh", "vantage"]},
        ssh={"user": "ubuntu"},
        probes={"capture": True},
        database={"access": access},
        underlay={"cloud_facts": str(CLOUD)},
    )
    had = allow_disruption(most, "prod").effective_capabilities | attach(attached("azure-cilium")).capabilities
    had |= attach(cni={"kind": "native"}).capabilities
    assert set(Capability) == had


def test_federation_is_declared_and_not_detected(attach: Attach) -> None:
    calico, federated = {"kind": "calico-bgp"}, {"us-east-2": {"follows": "us-east-1"}}
    assert Capability.FEDERATION in attach(cni=calico | {"federation": True}).capabilities
    assert Capability.FEDERATION not in attach(cni=calico).capabilities
    assert Capability.FEDERATION not in attach(cni=calico | {"federation": False}, spoilt=federated).capabilities
    with pytest.raises(ProvisionError, match=r"set cni\.federation: true"):
        attach(cni=calico, spoilt=federated)


def test_reports_say_which_kubernetes_it_was(attach: Attach) -> None:
    assert attach().kubernetes == "v1.31.4"
    older = attach(spoilt={"us-east-2": {"version": "v1.30.9+k3s1"}})
    assert older.kubernetes == "v1.31.4 in us-east-1 and us-west-1; v1.30.9+k3s1 in us-east-2"


def test_the_database_is_logged_in_to_as_the_file_says(attach: Attach, tmp_path: Path) -> None:
    access = {
        "user": "verifier",
        "ca_file": str(tmp_path / "ca.crt"),
        "password_file": str(tmp_path / "password"),
        "addresses": {"us-east-2": "127.0.0.1:26258"},
    }
    fleet = attach(database={"access": access})
    assert {Capability.DATABASE, Capability.DATABASE_PODS} <= fleet.capabilities
    assert fleet.database == DatabaseAccess(
        user="verifier",
        authority=str(tmp_path / "ca.crt"),
        password=str(tmp_path / "password"),
        addresses=(("us-east-2", "127.0.0.1", 26258),),
    )
    assert attach().database is None


def test_operators_are_where_the_suite_runs(attach: Attach) -> None:
    assert attach().outposts == (Outpost(Stand.OPERATOR, "this machine", ()),)


def test_the_outside_is_where_the_file_says(attach: Attach) -> None:
    fleet = attach(outside={"command": ["ssh", "vantage"], "address": "198.51.100.66"})
    assert fleet.outposts[1:] == (
        Outpost(Stand.INTERNET, "outside", ("ssh", "vantage"), address=IPv4Address("198.51.100.66")),
    )


def test_every_node_is_reached_by_ssh(attach: Attach) -> None:
    nodes = [outpost for outpost in attach(ssh={"user": "ubuntu"}).outposts if outpost.stand is Stand.NODE]
    assert [(node.region, node.name, str(node.address)) for node in nodes] == [
        (region, f"node-of-uid-{region}", "10.0.1.7") for region in REGIONS
    ]
    assert nodes[0].command[0] == "ssh"
    assert nodes[0].command[-4:] == ("ubuntu@10.0.1.7", "sudo", "-n", "--")


def test_a_cluster_that_does_not_tell_its_nodes_is_explained(attach: Attach) -> None:
    with pytest.raises(UnreachableError, match=r"(?s)RBAC permission is missing.*GET /api/v1/nodes"):
        attach(ssh={"user": "ubuntu"}, spoilt={"us-east-2": {"nodes_status": 403}})


def test_leave_to_disrupt_must_name_the_environment(attach: Attach) -> None:
    fleet = attach()
    with pytest.raises(ProvisionError, match="for another environment"):
        allow_disruption(fleet, "staging")
    assert Capability.DISRUPTION in allow_disruption(fleet, "prod").capabilities


def test_the_cloud_says_what_is_in_the_file(attach: Attach) -> None:
    networks = provider_for(ATTACHED).networks(attach(underlay={"cloud_facts": str(CLOUD)}))
    assert [network.region for network in networks.networks] == list(REGIONS)
    assert not networks.gaps


def test_without_a_file_the_cloud_is_a_gap_for_every_region(attach: Attach) -> None:
    fleet = attach()
    networks = provider_for(ATTACHED).networks(fleet)
    assert networks.networks == ()
    assert networks.gaps[0] == Gap("us-east-1", "network and subnets", "the environment file names no cloud_facts")
    assert len(networks.gaps) == 3


def test_two_contexts_of_one_cluster_are_refused(attach: Attach) -> None:
    with pytest.raises(ProvisionError, match=r"us-east-1 and us-west-1 are one and the same cluster"):
        attach(spoilt={"us-west-1": {"uid": "uid-us-east-1"}})


@pytest.mark.parametrize(
    ("status", "said"),
    [
        (401, "does not accept the credentials"),
        (403, "meshproof rbac FILE"),
        (503, "503 Service Unavailable: the server says 503"),
    ],
)
def test_an_answer_that_refuses_is_explained(attach: Attach, status: int, said: str) -> None:
    with pytest.raises(UnreachableError) as caught:
        attach(spoilt={"us-east-2": {"status": status}})
    assert said in str(caught.value)
    assert caught.value.where.startswith("us-east-2 (https://127.0.0.1:")


def test_a_server_that_is_not_there_is_explained(attach: Attach) -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))  # bound and not listening: a connection is refused
        with pytest.raises(UnreachableError, match=r"us-west-1 .*: the API server does not answer"):
            attach(urls={"us-west-1": f"https://127.0.0.1:{unused.getsockname()[1]}"})


def test_a_certificate_of_somebody_else_is_not_trusted(attach: Attach) -> None:
    with pytest.raises(UnreachableError, match=r"us-east-1 .*: the API server's certificate cannot be trusted"):
        attach(trust={"us-east-1": "us-east-2"})


def test_a_cluster_without_the_planned_cni_is_refused(attach: Attach) -> None:
    with pytest.raises(ProvisionError, match=r"us-east-2 .*: the cluster has no Calico"):
        attach(spoilt={"us-east-2": {"cni": Cni.CILIUM_CLUSTERMESH}})


def test_all_clusters_that_cannot_be_used_are_told(attach: Attach) -> None:
    with pytest.raises(ProvisionError) as caught:
        attach(spoilt={"us-east-1": {"status": 401}, "us-west-1": {"status": 403}})
    text = str(caught.value)
    assert text.startswith("2 of 3 clusters cannot be used")
    assert "us-east-1 (" in text
    assert "us-west-1 (" in text


def test_down_leaves_other_peoples_clusters_alone(attach: Attach) -> None:
    fleet = attach()
    provider = provider_for(ATTACHED)
    provider.down(fleet)
    provider.down(fleet)
