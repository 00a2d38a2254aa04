"""Start the servers of a large mesh, print `READY`, and run until killed.

Usage, in an empty folder and in new network, mount and PID namespaces:
`python -m tests.trials.large_mesh.servers NODES_PER_REGION`.
"""

import asyncio
import base64
import json
import secrets
import ssl
import subprocess
import sys
from collections.abc import Iterable
from contextlib import suppress
from datetime import timedelta
from ipaddress import IPv4Address
from itertools import islice
from pathlib import Path

import aiohttp
from cryptography import x509

from meshproof.certificates import certificate_pem, key_pem, named, new_key
from meshproof.kube.objects import KubeObject
from meshproof.lab.kubeadm import rootfs
from meshproof.probes.runtime.clusters import raise_open_file_limit
from tests.trials.bench_relay import start_relay
from tests.trials.large_mesh import network
from tests.trials.large_mesh.kubelet import FIRST_HOST, Kubelet
from tests.trials.large_mesh.objects import DNS_HOST, DNS_NODES, HOST, REGIONS, Region, cluster_objects, corefile

READY = "ready"
KUBECONFIG = "admin.kubeconfig"
"""The admin kubeconfig, with a context for each region, whose API server is `bench_relay.ROUND_TRIP` away."""

MAX_NODES_WITH_PODS = 80
"""The nodes per region up to which pods can run. A larger mesh can only be read."""

_ETCD = "http://127.0.0.1:2379"
_ETCD_FOLDERS = {"Node": "minions", "Service": "services/specs"}
_PUTS_PER_TRANSACTION = 100
_TOKEN = secrets.token_hex()


async def serve(nodes: int) -> None:
    """Start the mesh with `nodes` per region, and serve forever. Raises RuntimeError if a server fails to start."""
    _write_credentials()
    network.set_up_router()
    _start("relay", sys.executable, "-m", network.__name__)
    async with _session() as api:
        await _wait_for(api, f"{_ETCD}/health", _start("etcd", "etcd", "--data-dir=/run/etcd"))
        for region in REGIONS:
            await _store(region, cluster_objects(region, nodes))
        servers = {region: _start_api_server(region) for region in REGIONS}
        for region, server in servers.items():
            await _wait_for(api, f"https://{HOST}:{region.api_port}/readyz", server)
            await start_relay(HOST, region.distant_api_port, region.api_port)
            if nodes <= MAX_NODES_WITH_PODS:
                _start_cluster_services(region, nodes)
        await _run_kubelets(api)


async def _run_kubelets(api: aiohttp.ClientSession) -> None:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("tls.crt", "tls.key")
    kubelets = [Kubelet(region, api) for region in REGIONS]
    for kubelet in kubelets:
        await kubelet.listen(tls)
    print(READY, flush=True)
    await asyncio.gather(*(kubelet.run() for kubelet in kubelets))


def _write_credentials() -> None:
    key, name = new_key(), named("large-mesh")
    extensions = x509.SubjectAlternativeName([x509.IPAddress(IPv4Address(HOST))]), x509.BasicConstraints(True, None)
    Path("tls.crt").write_bytes(certificate_pem(name, key, name, key, *extensions, remaining=timedelta(days=90)))
    Path("tls.key").write_bytes(key_pem(key))
    Path("tokens.csv").write_text(f"{_TOKEN},admin,1,system:masters\n")
    _write_kubeconfig(KUBECONFIG, {region.name: region.distant_api_port for region in REGIONS})
    for region in REGIONS:
        _write_kubeconfig(f"{region.name}.kubeconfig", {region.name: region.api_port})


def _write_kubeconfig(path: str, ports: dict[str, int]) -> None:
    authority = {"certificate-authority": str(Path("tls.crt").absolute())}
    servers = {name: {"server": f"https://{HOST}:{port}"} | authority for name, port in ports.items()}
    document = {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": next(iter(ports)),
        "users": [{"name": "admin", "user": {"token": _TOKEN}}],
        "clusters": [{"name": name, "cluster": server} for name, server in servers.items()],
        "contexts": [{"name": name, "context": {"cluster": name, "user": "admin"}} for name in ports],
    }
    Path(path).write_text(json.dumps(document))


def _session() -> aiohttp.ClientSession:
    connector = aiohttp.TCPConnector(ssl=ssl.create_default_context(cafile="tls.crt"))
    headers = {"Authorization": f"Bearer {_TOKEN}"}
    return aiohttp.ClientSession(connector=connector, headers=headers, timeout=aiohttp.ClientTimeout())


def _start(name: str, *argv: str) -> subprocess.Popen[bytes]:
    with Path(f"{name}.log").open("w") as log:
        return subprocess.Popen(argv, stdout=log, stderr=subprocess.STDOUT)


def _program(name: str) -> str:
    return str(rootfs.path() / "usr/local/bin" / name)


async def _wait_for(api: aiohttp.ClientSession, url: str, server: subprocess.Popen[bytes]) -> None:
    while server.poll() is None:
        with suppress(aiohttp.ClientError):
            async with api.get(url) as response:
                if response.ok:
                    return
        await asyncio.sleep(0.5)
    raise RuntimeError(f"{server.args[0]} exited with {server.returncode}")


async def _store(region: Region, objects: Iterable[KubeObject]) -> None:
    """Write a region's objects directly to etcd, because the API server would need minutes for 10,000 pods."""
    puts = ({"requestPut": _etcd_entry(region, manifest)} for manifest in objects)
    while batch := list(islice(puts, _PUTS_PER_TRANSACTION)):
        async with aiohttp.request("POST", f"{_ETCD}/v3/kv/txn", json={"success": batch}, raise_for_status=True):
            pass


def _etcd_entry(region: Region, resource: KubeObject) -> dict[str, str]:
    kind, metadata = resource["kind"], resource["metadata"]
    parts = region.name, _ETCD_FOLDERS.get(kind, f"{kind.lower()}s"), metadata.get("namespace"), metadata["name"]
    entry = {"key": "/" + "/".join(filter(None, parts)), "value": json.dumps(resource)}
    return {field: base64.b64encode(text.encode()).decode() for field, text in entry.items()}


def _start_api_server(region: Region) -> subprocess.Popen[bytes]:
    return _start(
        f"api-{region.name}",
        _program("kube-apiserver"),
        f"--etcd-servers={_ETCD}",
        f"--etcd-prefix=/{region.name}",
        f"--advertise-address={HOST}",
        f"--secure-port={region.api_port}",
        f"--service-cluster-ip-range={region.service_address(0)}/16",
        f"--service-account-issuer=https://{region.name}.invalid",
        "--service-account-key-file=tls.crt",
        "--service-account-signing-key-file=tls.key",
        "--tls-cert-file=tls.crt",
        "--tls-private-key-file=tls.key",
        "--token-auth-file=tokens.csv",
        "--authorization-mode=RBAC",
        "--feature-gates=TranslateStreamCloseWebsocketRequests=false",  # the kubelet does not speak SPDY
    )


def _start_cluster_services(region: Region, nodes: int) -> None:
    """Start a region's controller manager and CoreDNS, and create its probe pods' network namespaces in advance.

    Real nodes would create these namespaces in parallel, so a run should not have to wait for them one by one.
    """
    kubeconfig = f"{region.name}.kubeconfig"
    _start(
        f"controllers-{region.name}",
        _program("kube-controller-manager"),
        f"--kubeconfig={kubeconfig}",
        "--leader-elect=false",
        "--secure-port=0",
        "--controllers=serviceaccount,resourcequota,garbagecollector,endpointslice,namespace",
    )
    configuration = Path(f"Corefile-{region.name}")
    configuration.write_text(corefile(region, kubeconfig))
    servers = [region.pod_address(node, DNS_HOST) for node in DNS_NODES]
    for address in servers:
        network.add_pod(address)
        enter = "nsenter", f"--net={network.namespace_of(address)}"
        _start(f"dns-{address}", *enter, _program("coredns"), "-conf", str(configuration))
    network.add_service(region.dns_address, servers)
    for node in range(nodes):
        network.add_pod(region.pod_address(node, FIRST_HOST))


if __name__ == "__main__":
    raise_open_file_limit()
    subprocess.run(["mount", "-t", "tmpfs", "large-mesh", "/run"], check=True)
    asyncio.run(serve(int(sys.argv[1])))
