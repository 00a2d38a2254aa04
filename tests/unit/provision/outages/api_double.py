"""API servers in memory. Each has three nodes and a healthy StatefulSet, whose controller acts at once."""

from copy import deepcopy
from dataclasses import replace
from itertools import count

from meshproof.kube.errors import ApiError, ApiUnreachable, ExecFailed
from meshproof.kube.exec import ExecResult
from meshproof.model.fleet import Capability, ClusterHandle, Fleet, OutageMode
from meshproof.provision import connection
from meshproof.provision.outages import KUBERNETES_MODES, lease, pods
from meshproof.provision.outages.guard import Guard, GuardedOutages
from meshproof.provision.outages.kubernetes import KubernetesOutages

NAME = "cockroachdb"
PODS = [f"{NAME}-{ordinal}" for ordinal in range(3)]
STORE = "/cockroach/cockroach-data"
HOSTNAME = "kubernetes.io/hostname"


def owned_by(kind, name=NAME):
    return {"ownerReferences": [{"kind": kind, "name": name, "controller": True}] if kind else []}


def managed_by(manager, *fields):
    return {"manager": manager, "fieldsV1": {"f:spec": {f"f:{field}": {} for field in fields}}}


def node_selector(*nodes):
    return {"nodeSelectorTerms": [{"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": list(nodes)}]}]}


def database_pod(ordinal):
    container = {
        "name": "db",
        "image": "cockroachdb/cockroach:v25.2.3",
        "command": ["/bin/bash", "-ecx", "exec /cockroach/cockroach start --advertise-host $(hostname -f)"],
        "volumeMounts": [{"name": "data", "mountPath": STORE}],
    }
    volume = {"name": "data", "persistentVolumeClaim": {"claimName": f"data-{ordinal}"}}
    placement = {"nodeName": f"node-{ordinal}", "nodeSelector": {"pool": "database"}}
    return placement | {"containers": [{"name": "sidecar"}, container], "volumes": [volume]}


class ApiServer:
    """One cluster. `objects` is keyed by (resource, namespace, name), and `log` has the changes to the user's objects.

    Attributes:
        stuck: the workloads whose controller does nothing.
        starts_ready: whether new pods become Ready.
        restarted: a pod that keeps running after its deletion.
        shell_output: what the shell of a pod prints in place of `pods.READY`.
    """

    def __init__(self, namespace):
        self.namespace = namespace
        self.objects, self.log, self.deleted, self.versions = {}, [], [], count(1)
        self.stuck, self.starts_ready, self.restarted, self.shell_output = set(), True, "", {}
        self.kill_result, self.after_kill = ExecResult(137, b"", b"sh: kill: No such process"), {}
        self.scripts, self.script_exit_code = [], 0
        conditions = {"Ready": "True", "MemoryPressure": "False", "DiskPressure": "False", "PIDPressure": "False"}
        for ordinal in range(3):
            node, volume = f"node-{ordinal}", f"volume-{ordinal}"
            status = {"conditions": [{"type": key, "status": value} for key, value in conditions.items()]}
            self.add(
                "nodes", "", node, spec={}, status=status, metadata={"labels": {HOSTNAME: node, "pool": "database"}}
            )
            local = {"local": {"path": "/mnt"}, "nodeAffinity": {"required": node_selector(node)}}
            self.add("persistentvolumes", "", volume, spec=local, status={"phase": "Bound"})
            claim = {"spec": {"volumeName": volume}, "status": {"phase": "Bound"}}
            self.add("persistentvolumeclaims", namespace, f"data-{ordinal}", **claim)
        self.add_workload("statefulsets", namespace, NAME, 3)

    def add(self, resource, namespace, name, metadata=(), **fields):
        version = str(next(self.versions))
        identity = {"name": name, "namespace": namespace, "uid": f"uid-{version}", "resourceVersion": version}
        self.objects[resource, namespace, name] = item = {"metadata": identity | dict(metadata), **fields}
        return item

    def add_workload(self, resource, namespace, name, replicas):
        metadata = {"generation": 1, "managedFields": [managed_by("helm", "replicas", "selector")]}
        retention = {"whenScaled": "Retain"}
        spec = {"replicas": replicas, "serviceName": name, "persistentVolumeClaimRetentionPolicy": retention}
        status = {"observedGeneration": 1, "currentRevision": "a", "updateRevision": "b"}
        workload = self.add(resource, namespace, name, metadata, spec=spec, status=status)
        self.reconcile(workload)
        return workload

    def add_pod(self, namespace, name, metadata, spec):
        status = {
            "phase": "Running",
            "conditions": [{"type": "Ready", "status": str(self.starts_ready)}],
            "containerStatuses": [{"name": "db", "state": {"running": {"startedAt": "2026-01-01T00:00:00Z"}}}],
        }
        return self.add("pods", namespace, name, metadata, spec=spec, status=status)

    def __getitem__(self, name):
        return next(item for key, item in self.objects.items() if key[2] == name)

    def remove(self, name):
        self.deleted.append(self[name])
        if name != self.restarted:
            self.objects = {key: item for key, item in self.objects.items() if key[2] != name}

    def names(self, resource):
        return [name for kind, _, name in self.objects if kind == resource]

    def pods_of(self, app):
        return [name for name in self.names("pods") if self[name]["metadata"]["labels"].get("app") == app]

    def replicas(self, name=NAME):
        return self[name]["spec"]["replicas"]

    def edit(self, name=NAME, **spec):
        """Change a workload's spec as its owner would."""
        workload = self[name]
        workload["metadata"]["generation"] += not spec.items() <= workload["spec"].items()
        workload["metadata"]["resourceVersion"] = str(next(self.versions))
        workload["spec"] |= spec
        self.reconcile(workload)

    def reconcile(self, workload):
        name, namespace = workload["metadata"]["name"], workload["metadata"]["namespace"]
        workload["status"]["observedGeneration"] = workload["metadata"]["generation"]
        if name in self.stuck:
            return
        wanted = [f"{name}-{ordinal}" for ordinal in range(workload["spec"]["replicas"])]
        for pod in set(self.pods_of(name)) - set(wanted):
            self.remove(pod)
        for ordinal, pod in enumerate(wanted):
            if pod not in self.pods_of(name):
                metadata = {"labels": {"app": name, "controller-revision-hash": "b"}, **owned_by("StatefulSet", name)}
                self.add_pod(namespace, pod, metadata, database_pod(ordinal))


class ApiServers(dict):
    """By region. `unreachable` holds regions that are down, and machines that are, whose name is their kubeconfig."""

    def __init__(self, plan, folder, patch):
        super().__init__({region.name: ApiServer(plan.database.namespace(region.name)) for region in plan.regions})
        self.plan = plan
        self.folder = folder
        self.settings = {}
        self.leases = {}
        self.unreachable = set()
        self.denies_scale_up = False
        self.expiry = None
        self.on_scale = lambda region, replicas: None
        self.respond = lambda region, key, item: deepcopy(item)
        patch.setattr(connection, "Cluster", lambda handle: Client(self, handle))

    @property
    def replicas(self):
        return {region: server.replicas() for region, server in self.items()}

    def fleet(self, machine):
        """Return the environment as one machine sees it, with a journal of its own."""
        handles = tuple(ClusterHandle(region, machine, region) for region in self)
        fleet = Fleet(self.plan, "attach", handles, frozenset({Capability.DISRUPTION, Capability.DATABASE_WORKLOAD}))
        modes = KUBERNETES_MODES | {OutageMode.ISOLATION}
        return replace(
            fleet,
            state_dir=str(self.folder / machine / "environments" / self.plan.name),
            outage_modes=modes,
            **self.settings,
        )

    def outages(self, machine, start_timer=None, guard=None):
        """Return the injector of the run that is named like its machine. `start_timer` replaces the slow steps."""
        fleet = self.fleet(machine)
        planners = KubernetesOutages(fleet).planners
        if start_timer:
            plan = planners[OutageMode.PODS]
            planners[OutageMode.PODS] = lambda request: replace(
                plan(request), prepare=(start_timer,), restart_pod=lambda *_: None
            )
        return GuardedOutages(guard or Guard(fleet, lease.DisruptionLease(fleet.clusters, machine)), planners)


def parse(path):
    """Return (resource, namespace, name)."""
    words = path.removesuffix("/scale").partition("/v1/")[2].split("/")
    namespace, words = (words[1], words[2:]) if words[0] == "namespaces" else ("", words)
    return words[0], namespace, "".join(words[1:])


def selects(selector, item):
    labels = item["metadata"].get("labels", {})
    terms = (term.partition("=") for term in selector.split(",") if term)
    return all(key in labels and value in ("", labels[key]) for key, _, value in terms)


class Client:
    def __init__(self, servers, handle):
        self.servers = servers
        self.server = servers[handle.region]
        self.machine = handle.kubeconfig
        self.region = self.description = handle.region

    def _connect(self, path):
        if {self.region, self.machine} & self.servers.unreachable:
            raise ApiUnreachable(self.region, path, 0, "connection refused")

    def _find(self, path):
        self._connect(path)
        item = self.servers.leases.get(self.region) if path == lease.PATH else self.server.objects.get(parse(path))
        if item is None:
            raise ApiError(self.region, path, 404, "not found")
        return item

    def get(self, path, **query):
        if not parse(path)[2]:
            return {"items": self.items(path, **query), "metadata": {"resourceVersion": "1"}}
        item = self._find(path)
        if not path.endswith("/scale"):
            return self.servers.respond(self.region, parse(path), item)
        metadata = {key: item["metadata"][key] for key in ("name", "uid", "resourceVersion")}
        spec = {"replicas": item["spec"]["replicas"]} if item["spec"]["replicas"] else {}  # the API omits a zero
        return {"metadata": metadata, "spec": spec, "status": {"selector": f"app={metadata['name']}"}}

    def items(self, path, **query):
        self._connect(path)
        resource, namespace, _ = parse(path)
        return [
            self.servers.respond(self.region, key, item)
            for key, item in self.server.objects.items()
            if key[0] == resource and namespace in ("", key[1]) and selects(query.get("labelSelector", ""), item)
        ]

    def create(self, path, body, **query):
        self._connect(path)
        if "dryRun" in query:
            return body
        (resource, namespace, _), name, spec = parse(path), body["metadata"]["name"], body["spec"]
        for number in range(3 if resource == "daemonsets" else spec.get("parallelism", 1)):
            metadata = {"labels": spec["template"]["metadata"]["labels"], **owned_by("Job", name)}
            self.server.add_pod(namespace, f"{name}-{number}", metadata, {"nodeName": f"node-{number}"})
        return self.server.add(resource, namespace, name, body["metadata"], spec=spec)

    def patch(self, path, changes):
        self._find(path)["spec"].update(changes["spec"])

    def update(self, path, body, **query):
        if path == lease.PATH:
            return self._store_lease(deepcopy(body))
        metadata, replicas = self._find(path)["metadata"], body["spec"]["replicas"]
        if body["metadata"].get("resourceVersion") not in (None, metadata["resourceVersion"]):
            raise ApiError(self.region, path, 409, "the object has been modified")
        if replicas and self.servers.denies_scale_up:
            raise ApiError(self.region, path, 400, "admission webhook denied the request")
        if "dryRun" not in query:
            self.server.log.append(f"{metadata['name']} at {replicas}")
            self.server.edit(metadata["name"], replicas=replicas)
            self.servers.on_scale(self.region, replicas)
        return body

    def _store_lease(self, body):
        self._connect(lease.PATH)
        stored = self.servers.leases.get(self.region, {"metadata": {}})
        version = body["metadata"].get("resourceVersion")
        if version != stored["metadata"].get("resourceVersion"):
            raise ApiError(self.region, lease.PATH, 409 if version else 422, "wrong resourceVersion")
        body["metadata"]["resourceVersion"] = str(next(self.server.versions))
        self.servers.leases[self.region] = body
        return deepcopy(body)

    def delete(self, path, *, grace_seconds=None, uid=None, version=None):
        self._connect(path)
        resource, _, name = parse(path)
        item = self.server.objects.get(parse(path))
        if path == lease.PATH:
            stored = self.servers.leases.get(self.region)
            if stored and version not in (None, stored["metadata"]["resourceVersion"]):
                raise ApiError(self.region, path, 409, "Precondition failed")
            self.servers.leases.pop(self.region, None)
        elif item and uid in (None, item["metadata"]["uid"]):
            self.server.remove(name)
            if resource == "pods":
                self.server.log.append(f"deleted {name}" + ("" if grace_seconds is None else f" in {grace_seconds} s"))
            for pod in self.server.names("pods"):
                if pod.startswith(f"{name}-"):
                    self.server.remove(pod)

    def watch(self, path, **_):
        self._connect(path)
        assert self.server.deleted, "this watch would time out"
        return [("DELETED", item) for item in self.server.deleted]

    def start(self, _namespace, name, _command, *, container):
        assert container == "db"
        return Shell(self.server, name)

    def exec(self, _namespace, name, command, **_):
        self.server.scripts.append((name, command[-1]))
        return ExecResult(self.server.script_exit_code, b"", b"")

    def credential_expiry(self):
        return self.servers.expiry

    def close(self):
        pass


class Shell:
    """The exec stream of `pods.SCRIPT`."""

    def __init__(self, server, pod):
        self.server, self.pod = server, pod

    def first_line(self, deadline):
        return self.server.shell_output.get(self.pod, pods.READY)

    def write(self, _data, deadline):
        self.server.log.append(f"killed {self.pod}")
        self.server[self.pod]["status"]["containerStatuses"][0].update(self.server.after_kill)

    def wait(self, deadline):
        if self.server.kill_result is None:
            raise ExecFailed("no status")
        return self.server.kill_result

    def close(self):
        pass
