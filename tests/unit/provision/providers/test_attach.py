"""The attach provider: the fleet that it builds, and its errors for unusable clusters."""

import json
import socket
import ssl
from collections import Counter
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
from urllib3.exceptions import ProtocolError

from meshproof.kube.retries import ATTEMPTS
from meshproof.kube.transport import Transport
from meshproof.model.cni import Cni
from meshproof.model.facts import Gap
from meshproof.model.fleet import Capability, DatabaseAccess, Fleet, VantageKind, VantagePoint
from meshproof.provision.environment.model import Environment
from meshproof.provision.errors import ProvisionError, UnreachableError
from meshproof.provision.identity import REMOTE_CLUSTER_PATHS
from meshproof.provision.progress import NoProgress
from meshproof.provision.provider import allow_disruption, provider_for
from meshproof.provision.providers.lab import lab_environment
from meshproof.storage.files import read_bytes

pytestmark = pytest.mark.slow

REGIONS = ("us-east-1", "us-east-2", "us-west-1")


class FakeApiServer:
    """A minimal API server with a self-signed certificate."""

    def __init__(
        self,
        folder: Path,
        uid: str,
        *,
        status: int = 200,
        nodes_status: int = 200,
        cni: Cni = Cni.CALICO_BGP,
        group: str = "",
        remote_cluster: str = "",
        version: str = "v1.31.4",
    ) -> None:
        def respond(handler: BaseHTTPRequestHandler) -> None:
            routes = {
                "/api/v1/namespaces/kube-system": (status, {"metadata": {"uid": uid}}),
                "/version": (200, {"gitVersion": version}),
                f"/apis/{group or cni.traits.api_versions[0]}": (200, {"kind": "APIResourceList"}),
                "/api/v1/nodes": (nodes_status, {"items": [_node(uid)]}),
            }
            if remote_cluster:
                routes[REMOTE_CLUSTER_PATHS[-1]] = (200, {"items": [{"metadata": {"name": remote_cluster}}]})
            code, body = routes.get(handler.path.partition("?")[0], (404, {}))
            if code != 200:
                body = {"kind": "Status", "message": f"the server says {code}"}
            data = json.dumps(body).encode()
            handler.send_response(code)
            handler.send_header("Content-Type", "application/json")
            handler.send_header("Content-Length", str(len(data)))
            handler.end_headers()
            handler.wfile.write(data)

        handler = type("Handler", (BaseHTTPRequestHandler,), {"do_GET": respond, "log_message": lambda *_: None})
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), handler)
        self.certificate = _certificate(folder / f"{self._server.server_port}.pem")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.certificate)
        self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        self.url = f"https://127.0.0.1:{self._server.server_port}"

    @contextmanager
    def running(self) -> Iterator[FakeApiServer]:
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
    """Return a lab profile's environment with the attach provider."""
    return Environment.parse(lab_environment(profile).plan().dump())


ATTACHED = attached("aws-calico")
Attach = Callable[..., Fleet]


@pytest.fixture
def attach(tmp_path: Path) -> Iterator[Attach]:
    """Return a function that attaches to three fake API servers, with per-region overrides of behaviour, URL and CA."""
    with ExitStack() as stack:

        def up(
            template: Environment = ATTACHED,
            *,
            overrides: dict[str, dict[str, object]] | None = None,
            urls: dict[str, str] | None = None,
            trust: dict[str, str] | None = None,
            **settings: object,
        ) -> Fleet:
            cni = template.cni
            regions = [region.name for region in template.regions]
            servers = {
                region: stack.enter_context(
                    FakeApiServer(
                        tmp_path, **({"uid": f"uid-{region}", "cni": cni} | (overrides or {}).get(region, {}))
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
            base = template.dump() | {"name": "prod", "kubeconfig": path}
            environment = Environment.parse(base | settings)
            return provider_for(environment).up(environment, folder=tmp_path, progress=NoProgress())

        yield up


def test_builds_fleet(attach: Attach, tmp_path: Path) -> None:
    fleet = attach(probes={"image": "registry.example/python:3.12", "namespace": "probing", "pull_secret": "registry"})
    assert fleet.provider == "attach"
    assert [(handle.region, handle.context) for handle in fleet.clusters] == [(name, name) for name in REGIONS]
    assert fleet.cluster("us-east-1").kubeconfig == str(tmp_path / "kubeconfig")
    assert (fleet.probe_image, fleet.probe_namespace) == ("registry.example/python:3.12", "probing")
    assert fleet.pod_settings.pull_secrets == ("registry",)
    assert fleet.plan.name == "prod"


def test_capabilities_follow_the_environment_file(attach: Attach) -> None:
    minimal = {"egress": None, "database": None, "policy": None, "probes": {"host_network": False}}
    assert attach(**minimal).capabilities == {Capability.BGP, Capability.FEDERATION}
    full = {"outside": {"command": ["ssh", "vantage"]}, "ssh": {"user": "ubuntu"}, "probes": {"capture": True}}
    assert attach(**full).capabilities == {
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


def test_cluster_mesh_implies_federation(attach: Attach) -> None:
    """Without this capability, the MESH-CP kvstore requirements would apply to no real Cluster Mesh."""
    assert {Capability.CILIUM, Capability.FEDERATION} <= attach(attached("azure-cilium")).capabilities


def test_supports_every_capability(attach: Attach, tmp_path: Path, cloud_facts: str) -> None:
    """A lab-only capability would silently exempt real environments from the checks that need it."""
    access = {"user": "verifier", "ca_file": str(tmp_path / "ca.crt"), "password_file": str(tmp_path / "password")}
    full = attach(
        tier="secrets",
        outside={"command": ["ssh", "vantage"]},
        ssh={"user": "ubuntu"},
        probes={"capture": True, "workload_access": "listen"},
        database={"access": access},
        underlay={"cloud_facts": cloud_facts},
        outages={"shared": ["dns", "cni", "nodes"]},
    )
    available = allow_disruption(full, "prod").effective_capabilities | attach(attached("azure-cilium")).capabilities
    available |= attach(cni={"kind": "native"}).capabilities
    available |= attach(cni={"kind": "calico-bgp", "encryption": "wireguard"}).effective_capabilities
    assert set(Capability) == available


def test_federation_must_be_declared(attach: Attach) -> None:
    calico, federated = {"kind": "calico-bgp"}, {"us-east-2": {"remote_cluster": "us-east-1"}}
    assert Capability.FEDERATION in attach(cni=calico | {"federation": True}).capabilities
    assert Capability.FEDERATION not in attach(cni=calico).capabilities
    assert Capability.FEDERATION not in attach(cni=calico | {"federation": False}, overrides=federated).capabilities
    with pytest.raises(ProvisionError, match=r"set cni\.federation: true"):
        attach(cni=calico, overrides=federated)


def test_reports_kubernetes_versions(attach: Attach) -> None:
    assert attach().kubernetes == "v1.31.4"
    older = attach(overrides={"us-east-2": {"version": "v1.30.9+k3s1"}})
    assert older.kubernetes == "v1.31.4 in us-east-1 and us-west-1; v1.30.9+k3s1 in us-east-2"


def test_database_access(attach: Attach, tmp_path: Path) -> None:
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
        ca_file=str(tmp_path / "ca.crt"),
        password=str(tmp_path / "password"),
        addresses=(("us-east-2", "127.0.0.1", 26258),),
    )
    assert attach().database is None


def test_runner_is_admin_vantage_point(attach: Attach) -> None:
    assert attach().vantage_points == (VantagePoint(VantageKind.ADMIN, "this machine", ()),)


def test_external_vantage_point(attach: Attach) -> None:
    fleet = attach(outside={"command": ["ssh", "vantage"], "address": "198.51.100.66"})
    assert fleet.vantage_points[1:] == (
        VantagePoint(VantageKind.INTERNET, "outside", ("ssh", "vantage"), address=IPv4Address("198.51.100.66")),
    )


def test_node_vantage_points_use_ssh(attach: Attach) -> None:
    nodes = [point for point in attach(ssh={"user": "ubuntu"}).vantage_points if point.kind is VantageKind.NODE]
    assert [(node.region, node.name, str(node.address)) for node in nodes] == [
        (region, f"node-of-uid-{region}", "10.0.1.7") for region in REGIONS
    ]
    assert nodes[0].command[0] == "ssh"
    assert nodes[0].command[-4:] == ("ubuntu@10.0.1.7", "sudo", "-n", "--")


def test_reports_forbidden_node_list(attach: Attach) -> None:
    with pytest.raises(UnreachableError, match=r"(?s)RBAC permission is missing.*GET /api/v1/nodes"):
        attach(ssh={"user": "ubuntu"}, overrides={"us-east-2": {"nodes_status": 403}})


def test_allow_disruption_requires_environment_name(attach: Attach) -> None:
    fleet = attach()
    with pytest.raises(ProvisionError, match="for another environment"):
        allow_disruption(fleet, "staging")
    assert Capability.DISRUPTION in allow_disruption(fleet, "prod").capabilities


@pytest.fixture
def cloud_facts(tmp_path: Path) -> str:
    recorded = Path(__file__).parents[3] / "recordings/aws-calico/facts/networks.json.gz"
    (tmp_path / "networks.json").write_bytes(read_bytes(recorded))
    return str(tmp_path / "networks.json")


def test_reads_cloud_facts_file(attach: Attach, cloud_facts: str) -> None:
    networks = provider_for(ATTACHED).networks(attach(underlay={"cloud_facts": cloud_facts}))
    assert [network.region for network in networks.networks] == list(REGIONS)
    assert not networks.gaps


def test_no_cloud_facts_yields_gap_per_region(attach: Attach) -> None:
    fleet = attach()
    networks = provider_for(ATTACHED).networks(fleet)
    assert networks.networks == ()
    assert networks.gaps[0] == Gap("us-east-1", "VPC and subnets", "underlay.cloud_facts is not set")
    assert len(networks.gaps) == 3


def test_rejects_duplicate_cluster(attach: Attach) -> None:
    with pytest.raises(ProvisionError, match=r"us-east-1 and us-west-1 are the same cluster"):
        attach(overrides={"us-west-1": {"uid": "uid-us-east-1"}})


@pytest.mark.parametrize(
    ("status", "message"),
    [
        (401, "does not accept the credentials"),
        (403, "meshproof rbac FILE"),
        (502, "the API server is unreachable"),
        (503, "503 Service Unavailable: the server says 503"),
    ],
)
@pytest.mark.usefixtures("fake_clock")
def test_explains_error_status(attach: Attach, status: int, message: str) -> None:
    with pytest.raises(UnreachableError) as caught:
        attach(overrides={"us-east-2": {"status": status}})
    assert message in str(caught.value)
    assert caught.value.where.startswith("us-east-2 (https://127.0.0.1:")


@pytest.mark.usefixtures("fake_clock")
def test_reports_unreachable_server(attach: Attach) -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))  # bound and not listening: a connection is refused
        with pytest.raises(UnreachableError, match=r"us-west-1 .*: the API server is unreachable"):
            attach(urls={"us-west-1": f"https://127.0.0.1:{unused.getsockname()[1]}"})


@pytest.mark.usefixtures("fake_clock")
def test_waits_for_an_api_server_that_restarts(attach: Attach, monkeypatch: pytest.MonkeyPatch) -> None:
    """Every client finds its server down at first, for more attempts than a failed request gets."""
    request, attempts = Transport.request, Counter()

    def restarting(transport, *args, **options):
        attempts[transport] += 1
        if attempts[transport] <= ATTEMPTS:
            raise ProtocolError("Connection aborted.")
        return request(transport, *args, **options)

    healthy = attach()
    monkeypatch.setattr(Transport, "request", restarting)
    assert attach().kubernetes == healthy.kubernetes


def test_rejects_untrusted_certificate(attach: Attach) -> None:
    with pytest.raises(UnreachableError, match=r"us-east-1 .*: the API server's certificate cannot be trusted"):
        attach(trust={"us-east-1": "us-east-2"})


def test_rejects_cni_mismatch(attach: Attach) -> None:
    with pytest.raises(ProvisionError, match=r"us-east-2 .*: the cluster has no Calico"):
        attach(overrides={"us-east-2": {"cni": Cni.CILIUM_CLUSTERMESH}})


def test_accepts_calico_with_native_v3_crds(attach: Attach) -> None:
    assert attach(overrides={"us-east-2": {"group": "projectcalico.org/v3"}})


def test_reports_all_unusable_clusters(attach: Attach) -> None:
    with pytest.raises(ProvisionError) as caught:
        attach(overrides={"us-east-1": {"status": 401}, "us-west-1": {"status": 403}})
    text = str(caught.value)
    assert text.startswith("2 of 3 clusters cannot be used")
    assert "us-east-1 (" in text
    assert "us-west-1 (" in text


def test_down_is_idempotent(attach: Attach) -> None:
    fleet = attach()
    provider = provider_for(ATTACHED)
    provider.down(fleet)
    provider.down(fleet)
