"""Other teams' workloads for the benchmarks: as API objects, in a recording, and behind a double of the API server."""

import gzip
import json
import shutil
import threading
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

from meshproof.kube.objects import KubeObject

APPLICATIONS = 6
REPLICAS = 10
_NAME = "kubernetes.io/metadata.name"


def tenant_objects(pods: int, addresses: Iterator[IPv4Address]) -> Iterator[KubeObject]:
    """Yield other teams' objects: pods of 6 kB each, in namespaces of 60 pods.

    Each namespace also has 6 Services, 6 ServiceAccounts and 4 NetworkPolicies.
    """
    for number in range(pods // (APPLICATIONS * REPLICAS)):
        team = f"team-{number}"
        yield _object("Namespace", "", team, labels={_NAME: team})
        for app in (f"{team}-{index}" for index in range(APPLICATIONS)):
            yield _object("ServiceAccount", team, app)
            yield _object("Service", team, app, spec={"selector": {"app": app}, "ports": [{"port": 80}]})
            yield from (_pod(team, app, replica, next(addresses)) for replica in range(REPLICAS))
        neighbour = {"namespaceSelector": {"matchLabels": {_NAME: f"team-{number // 2}"}}}
        yield _policy(team, "default-deny", policyTypes=["Ingress", "Egress"])
        yield _policy(team, "own", ingress=[{"from": [{"podSelector": {}}]}])
        yield _policy(team, "in", ingress=[{"from": [neighbour], "ports": [{"port": 80}]}])
        yield _policy(team, "out", egress=[{"to": [neighbour], "ports": [{"port": 80}]}])


def _object(kind: str, namespace: str, name: str, labels: dict[str, str] | None = None, **fields: Any) -> KubeObject:
    metadata = {"name": name, "labels": labels or {}} | ({"namespace": namespace} if namespace else {})
    return {"apiVersion": "v1", "kind": kind, "metadata": metadata, **fields}


def _policy(team: str, name: str, **spec: Any) -> KubeObject:
    return _object("NetworkPolicy", team, name, apiVersion="networking.k8s.io/v1", spec={"podSelector": {}, **spec})


def _pod(team: str, app: str, replica: int, address: IPv4Address) -> KubeObject:
    name = f"{app}-{replica}"
    variables = [{"name": f"SETTING_{index}", "value": f"value-{index}-of-{name}"} for index in range(36)]
    container = {"name": "main", "image": "app:1", "ports": [{"containerPort": 80}], "env": variables}
    spec = {"nodeName": f"node-{int(address) % 300}", "serviceAccountName": app, "containers": [container]}
    conditions = [{"type": condition, "status": "True"} for condition in ("PodScheduled", "Initialized", "Ready")]
    status = {"phase": "Running", "podIP": str(address), "podIPs": [{"ip": str(address)}], "conditions": conditions}
    managed: KubeObject = {f"k:{variable['name']}": {".": {}, "f:name": {}, "f:value": {}} for variable in variables}
    pod = _object("Pod", team, name, labels={"app": app, "owner": team}, spec=spec, status=status)
    pod["metadata"] |= {
        "uid": f"{int(address):036}",
        "annotations": {"example.com/configuration": "x" * 1000},
        "ownerReferences": [{"kind": "ReplicaSet", "name": app, "controller": True}],
        "managedFields": [{"manager": "kube-controller-manager", "fieldsV1": managed}],
    }
    return pod


def add_tenants(recording: Path, copy: Path, pods: int) -> None:
    """Copy a recording, and add `pods` unrelated pods per region, with their objects, to its policy facts.

    The recording may be from any version of meshproof, so that each version can replay its own.
    """
    shutil.copytree(recording, copy, ignore=shutil.ignore_patterns("manifest.json"))
    text = "".join(gzip.decompress(path.read_bytes()).decode() for path in recording.glob("facts/*.gz"))
    used = set(text.replace("/", '"').split('"'))
    path = copy / "facts/policies.json.gz"
    facts = json.loads(gzip.decompress(path.read_bytes()))
    for region in json.loads((recording / "fleet.json").read_text())["plan"]["regions"]:
        free = (address for address in IPv4Network(region["pod_cidr"]).hosts() if str(address) not in used)
        for item in tenant_objects(pods, free):
            for part, row in _fact_rows(item):
                facts[part].append({"region": region["name"], **row})
    path.write_bytes(gzip.compress(json.dumps(facts).encode(), compresslevel=1))


def _fact_rows(item: KubeObject) -> Iterator[tuple[str, dict[str, Any]]]:
    name = {key: value for key, value in item["metadata"].items() if key in ("namespace", "name")}
    labelled = name | {"labels": sorted(item["metadata"]["labels"].items())}
    match kind := item["kind"]:
        case "NetworkPolicy":
            yield "objects", name | {"kind": kind, "api_version": item["apiVersion"], "document": json.dumps(item)}
            yield "admissions", name | {"kind": kind, "accepted": True}
        case "Pod":
            place = {"node": item["spec"]["nodeName"], "address": item["status"]["podIP"], "host_network": False}
            yield "endpoints", labelled | place | {"service_account": item["spec"]["serviceAccountName"]}
        case "Service":
            yield "services", labelled | {"selector": [*item["spec"]["selector"].items()], "address": None, "ports": []}
        case _:
            yield "namespaces" if kind == "Namespace" else "accounts", labelled


class ApiDouble(ThreadingHTTPServer):
    """A fake Kubernetes API server for cluster-wide lists (paged, gzipped), watches without events, and dry runs.

    Attributes:
        requests: (method, path, query, bytes of the response) of each request but watches.
    """

    request_queue_size = 128

    def __init__(self, objects: Iterable[KubeObject]) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.requests: list[tuple[str, str, dict[str, str], int]] = []
        self.stopping = threading.Event()
        self.collections: defaultdict[str, list[str]] = defaultdict(list)
        for item in objects:
            group = "/api/v1" if item["apiVersion"] == "v1" else f"/apis/{item['apiVersion']}"
            plural = f"{item['kind'].lower()}s".replace("policys", "policies")
            self.collections[f"{group}/{plural}"].append(json.dumps(item))

    @contextmanager
    def serving(self, kubeconfig: Path) -> Iterator[None]:
        """Serve in a thread, and write a kubeconfig with the context "double"."""
        clusters = [{"name": "double", "cluster": {"server": f"http://127.0.0.1:{self.server_port}"}}]
        contexts = [{"name": "double", "context": {"cluster": "double"}}]
        kubeconfig.write_text(json.dumps({"clusters": clusters, "contexts": contexts}))
        threading.Thread(target=self.serve_forever, args=(0.02,)).start()
        try:
            yield
        finally:
            self.stopping.set()
            self.shutdown()
            self.server_close()

    def page(self, path: str, query: dict[str, str]) -> str:
        """Return the JSON of one page of a list request. A request with a label selector gets no items."""
        items = [] if "labelSelector" in query else self.collections[path]
        start = int(query.get("continue", 0))
        end = start + int(query.get("limit", len(items)))
        metadata = {"resourceVersion": "1", "continue": str(end) if end < len(items) else ""}
        return f'{{"metadata": {json.dumps(metadata)}, "items": [{",".join(items[start:end])}]}}'


class _Handler(BaseHTTPRequestHandler):
    server: ApiDouble

    def do_GET(self) -> None:
        path, _, text = self.path.partition("?")
        query = dict(parse_qsl(text))
        if "watch" not in query:
            self._respond(path, query, self.server.page(path, query).encode())
            return
        with suppress(ConnectionError):
            self.send_response(HTTPStatus.OK)
            self.end_headers()
            self.server.stopping.wait(int(query["timeoutSeconds"]))

    def do_PUT(self) -> None:
        self._respond(self.path, {}, self.rfile.read(int(self.headers["Content-Length"])))

    def _respond(self, path: str, query: dict[str, str], body: bytes) -> None:
        self.send_response(HTTPStatus.OK)
        if "gzip" in self.headers.get("Accept-Encoding", ""):
            body = gzip.compress(body, compresslevel=1)
            self.send_header("Content-Encoding", "gzip")
        self.server.requests.append((self.command, path, query, len(body)))
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass
