"""The API servers of a small mesh. They enforce the product's role, and keep `managedFields` as a real one does."""

import copy
import json
import re
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import cache

from meshproof.analysis.drift.objects import compare_objects, not_compared
from meshproof.gathering.configuration import read_permitted_policies
from meshproof.kube.errors import ApiError
from meshproof.kube.objects import ObjectList, trim
from meshproof.model.cni import Cni
from meshproof.model.facts.objects import Objects
from meshproof.model.fleet import Fleet
from meshproof.model.tier import Tier
from meshproof.probes import preflight
from meshproof.probes.observers.objects import read_objects
from meshproof.probes.runtime.clusters import Clusters
from meshproof.storage.facts import read_facts
from meshproof.storage.serialization import from_json, to_json
from tests.cases.manifests.fake_cluster import merged
from tests.paths import ROOT

INSTALLED = datetime(2020, 1, 1, tzinfo=UTC)
CALICOCTL = "calicoctl"
"""A manager that writes Calico's custom resources. All others go through its API server, if that runs."""

CRDS, SERVED = "crd.projectcalico.org/v1", "projectcalico.org/v3"
DNS, COREDNS, COREFILE = (
    "Service kube-system/kube-dns",
    "Deployment kube-system/coredns",
    "ConfigMap kube-system/coredns",
)
POLICY = "GlobalNetworkPolicy isolation"
SERVER_BLOCK = ".:53 {\n    errors\n    kubernetes cluster.local\n    forward . /etc/resolv.conf\n    cache 30\n}\n"
VERSIONS = {
    "Deployment": "apps/v1",
    "DaemonSet": "apps/v1",
    "StatefulSet": "apps/v1",
    "PodDisruptionBudget": "policy/v1",
    "NetworkPolicy": "networking.k8s.io/v1",
    "Installation": "operator.tigera.io/v1",
    "ClusterInformation": CRDS,
    "CiliumNetworkPolicy": "cilium.io/v2",
    **dict.fromkeys(("IPPool", "BGPPeer", "FelixConfiguration", "GlobalNetworkPolicy", "GlobalNetworkSet"), CRDS),
}


@cache
def fleet_of(cni, tier=Tier.PROBES):
    name = "azure-cilium" if cni is Cni.CILIUM_CLUSTERMESH else "aws-calico"
    fleet = read_facts(ROOT / "tests/recordings" / name / "fleet.json", Fleet)
    plan = replace(fleet.plan, cni_settings=replace(fleet.plan.cni_settings, kind=cni))
    return replace(fleet, plan=plan, tier=tier)


@cache
def roles_of(fleet, region):
    return {role.name: role.rules for role in preflight.roles(fleet, region)}


def fields_of(value):
    """Return the FieldsV1 of a value. Its lists are atomic."""
    return {f"f:{key}": fields_of(part) for key, part in value.items()} if isinstance(value, dict) else {}


def without(fields, taken):
    rest = {key: without(inner, taken[key]) if key in taken else inner for key, inner in fields.items()}
    return {key: inner for key, inner in rest.items() if inner or key not in taken}


def without_nulls(patch):
    parts = {key: without_nulls(part) if isinstance(part, dict) else part for key, part in patch.items()}
    return {key: part for key, part in parts.items() if part not in (None, {})}


class Api:
    """One cluster. `objects` are by "KIND NAMESPACE/NAME"; `failures` are HTTP statuses, by a pattern of the path."""

    def __init__(self, fleet, region):
        self.region, self.objects, self.failures, self.denied, self.writes = region, {}, {}, [], 0
        self.groups = {"apps", "policy", "networking.k8s.io"}
        self.roles = dict(roles_of(fleet, region))
        self.now = INSTALLED
        self._install(fleet.plan)
        self.now = None

    def _install(self, plan):
        self.database = database = plan.database.namespace(self.region)
        self.pods = plan.region(self.region).pod_cidrs[0]
        for name in ("kube-system", "calico-system", "shop", database):
            self.create(f"Namespace {name}", {"metadata": {"labels": {"kubernetes.io/metadata.name": name}}})
        self.create("Node one", {"metadata": {"labels": {"route-reflector": "true", "rack": "a"}}})
        self.create(COREFILE, {"data": {"Corefile": SERVER_BLOCK}})
        self.run(COREDNS, {"k8s-app": "kube-dns"}, volumes=[{"name": "config", "configMap": {"name": "coredns"}}])
        self.create(DNS, {"spec": {"selector": {"k8s-app": "kube-dns"}, "ports": [{"port": 53, "targetPort": 53}]}})
        self.create("ConfigMap kube-system/kube-proxy", {"data": {"config.conf": "mode: iptables\n"}})
        volumes = [{"name": "config", "configMap": {"name": "kube-proxy"}}]
        self.run("DaemonSet kube-system/kube-proxy", {"k8s-app": "kube-proxy"}, hostNetwork=True, volumes=volumes)
        members = {"app": "cockroachdb"}
        self.run(f"StatefulSet {database}/cockroachdb", members)
        self.create(f"Service {database}/cockroachdb", {"spec": {"selector": members, "ports": [{"port": 26257}]}})
        self.create(f"PodDisruptionBudget {database}/budget", {"spec": {"selector": {"matchLabels": members}}})
        ingress = [{"from": [{"podSelector": {"matchLabels": members}}], "ports": [{"port": 26257}]}]
        spec = {"podSelector": {"matchLabels": members}, "ingress": ingress}
        self.create(f"NetworkPolicy {database}/members", {"spec": spec})
        if plan.cni is Cni.CALICO_BGP:
            self.run("DaemonSet calico-system/calico-node", {"k8s-app": "calico-node"}, hostNetwork=True)
            self.create("Installation default", {"spec": {"calicoNetwork": {"mtu": 1480}}})
            self.create("ClusterInformation default", {"spec": {"calicoVersion": "v3.33.0"}})
            self.create("FelixConfiguration default", {"spec": {"logSeverityScreen": "Info"}})
            self.create("IPPool local", {"spec": {"cidr": str(self.pods), "ipipMode": "Always"}})
            self.create("BGPPeer reflectors", {"spec": {"peerSelector": "route-reflector == 'true'"}})
            rules = [{"action": "Allow", "protocol": "TCP", "destination": {"ports": [26257]}}]
            self.create(POLICY, {"spec": {"selector": "app == 'cockroachdb'", "ingress": rules}})
        elif plan.cni is Cni.CILIUM_CLUSTERMESH:
            self.run("DaemonSet kube-system/cilium", {"k8s-app": "cilium"}, hostNetwork=True)
            self.create("ConfigMap kube-system/cilium-config", {"data": {"routing-mode": "tunnel"}})
            spec = {"endpointSelector": {"matchLabels": members}, "ingress": [{"fromEntities": ["cluster"]}]}
            self.create(f"CiliumNetworkPolicy {database}/isolation", {"spec": spec})

    def run(self, title, labels, **spec):
        """Create a workload and its pod."""
        kind, path = title.split()
        name = path.partition("/")[2]
        template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": name, "image": "a:1"}], **spec}}
        self.create(title, {"spec": {"replicas": 1, "template": template}, "status": {"readyReplicas": 1}})
        owner = {"kind": "ReplicaSet", "name": f"{name}-1"} if kind == "Deployment" else {"kind": kind, "name": name}
        address = str(self.pods[len(self.objects)])
        pod = {
            "metadata": {"ownerReferences": [owner | {"controller": True}]},
            "spec": {"nodeName": "one"},
            "status": {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}]},
        }
        self.create(f"Pod {path}-0", merged(template, pod))

    def create(self, title, body, manager="kubectl-create"):
        kind, path = title.split()
        namespace, _, name = path.rpartition("/")
        metadata = {"name": name, "namespace": namespace or None, "uid": f"{self.region}-{self.writes}"}
        metadata |= {"creationTimestamp": self._time(), "generation": 0 if "status" in body else None}
        self.objects[title] = merged({}, {"apiVersion": VERSIONS.get(kind, "v1"), "kind": kind, "metadata": metadata})
        self.groups.add(VERSIONS.get(kind, "v1").rpartition("/")[0])
        self.patch(title, body, manager)

    def patch(self, title, patch, manager="kubectl-patch", subresource=""):
        """Apply a merge patch. Its manager takes over the fields that it sets, but gets no entry for a removal."""
        self.writes += 1
        self.objects[title] = item = merged(self.objects[title], patch)
        metadata, taken = item["metadata"], fields_of(patch)
        metadata["resourceVersion"] = str(self.writes)
        if "generation" in metadata:
            metadata["generation"] += "spec" in patch
        entries = {entry["manager"]: entry for entry in metadata.get("managedFields", ())}
        for entry in entries.values():
            entry["fieldsV1"] = without(entry["fieldsV1"], taken)
        if owned := fields_of(without_nulls(patch)):
            fields = merged(entries.get(manager, {}).get("fieldsV1"), owned)
            when = {"subresource": subresource} if subresource else {"time": self._time()}
            entries[manager] = {"manager": manager, "fieldsV1": fields, **when}
        metadata["managedFields"] = [entry for entry in entries.values() if entry["fieldsV1"]]

    def _time(self):
        return (self.now or datetime.now(UTC) + timedelta(seconds=self.writes)).isoformat(timespec="seconds")

    def serve_calico_api(self):
        """Start Calico's API server, which shows the same objects in its own way."""
        self.groups.add(SERVED.partition("/")[0])

    def _served(self, item, version):
        entries = item["metadata"].get("managedFields", [])
        if version == item["apiVersion"] == CRDS and SERVED.partition("/")[0] in self.groups:
            relayed = [
                entry if entry["manager"] == CALICOCTL else entry | {"manager": "Go-http-client"} for entry in entries
            ]
            return merged(item, {"metadata": {"managedFields": relayed}})
        if (version, item["apiVersion"]) != (SERVED, CRDS):
            return item if version == item["apiVersion"] else None
        own = [entry for entry in entries if entry["manager"] != CALICOCTL]
        patch = {"apiVersion": None, "metadata": {"uid": "another", "managedFields": own}}
        if item["kind"].endswith("Policy"):
            metadata = {"name": f"default.{item['metadata']['name']}", "labels": {"projectcalico.org/tier": "default"}}
            patch = merged(patch, {"metadata": metadata, "spec": {"tier": "default"}})
        return merged(item, patch)

    def _read(self, path):
        pattern = r"/apis?/((?:([^/]+)/)?v\d\w*)(?:/namespaces/([^/]+)(?=/))?/(\w+)(?:/([^/]+))?"
        version, group, namespace, resource, name = re.fullmatch(pattern, path).groups()
        wanted = "get" if name else "list", group or "", resource
        rules = (
            rule for role in self.roles.values() for rule in role if (rule.verb, rule.group, rule.resource) == wanted
        )
        if not any(rule.namespace in (None, namespace) and rule.name in (None, name) for rule in rules):
            self.denied.append(path)
            raise ApiError(self.region, f"GET {path}", 403, "forbidden")
        for pattern, status in self.failures.items():
            if re.search(pattern, path):
                raise ApiError(self.region, f"GET {path}", status, "failed")
        found = [
            served
            for item in self.objects.values()
            if resource == f"{item['kind'].lower()}s".replace("ys", "ies")
            and namespace in (None, item["metadata"].get("namespace"))
            and name in (None, item["metadata"]["name"])
            and (served := self._served(item, version))
        ]
        if (name and not found) or version.endswith("alpha1") or (group and group not in self.groups):
            raise ApiError(self.region, f"GET {path}", 404, "not found")
        return json.loads(json.dumps(found))

    def get(self, path, **_):
        return {"groups": [{"name": name} for name in self.groups if name]} if path == "/apis" else self._read(path)[0]

    def list_pages(self, path, transform=trim, /, **query):
        labels = {tuple(term.split("=")) for term in query.get("labelSelector", "").split(",") if "=" in term}
        items = (item for item in self._read(path) if labels <= item["metadata"].get("labels", {}).items())
        return ObjectList(list(map(transform, items)), "1")

    def items(self, path, **query):
        return self.list_pages(path, **query).items


class Mesh(Clusters):
    """The clusters. Tests edit the first, `api`. `baseline` is what a run has stored before that."""

    def __init__(self, cni=Cni.CALICO_BGP, tier=Tier.PROBES, fleet=None):
        super().__init__(fleet or fleet_of(cni, tier), "run")
        self.apis = {region: Api(self.fleet, region) for region in self.regions}
        self.api = self.apis[self.regions[0]]
        self.baseline = Objects(INSTALLED)

    def cluster(self, region):
        return self.apis[region]

    def read(self):
        """Return the objects as they come back from a run folder."""
        policies = read_permitted_policies(self)
        return from_json(Objects, to_json(read_objects(self, lambda: policies, self.baseline.objects)))

    def passes(self):
        """Store the baseline, and return the first cluster."""
        self.baseline = self.read()
        return self.api

    def changes(self):
        return compare_objects(self.baseline, self.read())

    def texts(self):
        return [change.edit.text.removeprefix(f"{self.api.region}: ") for change in self.changes()]

    def notes(self):
        return list(not_compared(self.baseline, self.read()))


def apply_patch(document, operations):
    """Apply a JSON patch (RFC 6902). Raises LookupError or ValueError where an API server refuses it."""
    document = json.loads(json.dumps(document))
    for operation in operations:
        parent, last = {"": document}, ""
        for token in operation["path"].split("/")[1:]:
            parent = parent[last]
            last = int(token) if isinstance(parent, list) else token.replace("~1", "/").replace("~0", "~")
        if operation["op"] == "test":
            if parent[last] != operation["value"]:
                raise ValueError(f"the test of {operation['path']} failed")
            continue
        if operation["op"] != "add":
            del parent[last]
        if operation["op"] == "remove":
            continue
        if not isinstance(parent, list):
            parent[last] = copy.deepcopy(operation["value"])
        elif last > len(parent):
            raise IndexError(operation["path"])
        else:
            parent.insert(last, copy.deepcopy(operation["value"]))
    return document
