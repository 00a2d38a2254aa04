"""API servers in memory, each with the Lease and the scale subresource of one StatefulSet."""

from copy import deepcopy
from dataclasses import replace
from itertools import count

from meshproof.kube.errors import ApiError, ApiUnreachable
from meshproof.model.fleet import Capability, ClusterHandle, Fleet, OutageMode
from meshproof.provision import connection
from meshproof.provision.outages import OutageError, lease, replicas
from meshproof.provision.outages.guard import Guard, GuardedOutages, OutageSteps


class ApiServers:
    """`unreachable` holds regions that are down, and machines that are. A machine's name is its kubeconfig."""

    def __init__(self, plan, folder, patch):
        self.plan = plan
        self.folder = folder
        self.leases = {}
        self.replicas = {region.name: 3 for region in plan.regions}
        self.unreachable = set()
        self.denies_scale_up = False
        self.expiry = None
        self.on_scale = lambda region, replicas: None
        self.versions = count(1)
        patch.setattr(connection, "Cluster", lambda handle: Client(self, handle))

    def fleet(self, machine):
        """Return the environment as one machine sees it, with a journal of its own."""
        handles = tuple(ClusterHandle(region, machine, region) for region in self.replicas)
        fleet = Fleet(self.plan, "attach", handles, frozenset({Capability.DISRUPTION}))
        return replace(fleet, state_dir=str(self.folder / machine), outage_modes=frozenset({OutageMode.PODS}))

    def outages(self, machine, start_timer=lambda: None, guard=None):
        """Return an injector that scales a region to zero, for the run that is named like its machine."""
        fleet = self.fleet(machine)

        def plan(request):
            handle = fleet.cluster(request.regions[0])
            workload = replicas.snapshot_replicas(handle, "db", replicas.STATEFUL_SETS, "cockroachdb")

            def inject():
                with connection.connected(handle, OutageError) as api:
                    replicas.scale(api, workload.path, 0)
                return ()

            return OutageSteps(
                (workload,), inject, (start_timer,), lambda _: replicas.verify_scaling(fleet, [workload])
            )

        guard = guard or Guard(fleet, lease.DisruptionLease(fleet.clusters, machine))
        return GuardedOutages(guard, {OutageMode.PODS: plan})


class Client:
    def __init__(self, servers, handle):
        self.servers = servers
        self.machine = handle.kubeconfig
        self.region = self.description = handle.region

    def _connect(self, path):
        if {self.region, self.machine} & self.servers.unreachable:
            raise ApiUnreachable(self.region, path, 0, "connection refused")

    def get(self, path):
        self._connect(path)
        if path.endswith("/scale"):
            return {"metadata": {}, "spec": {"replicas": self.servers.replicas[self.region]}}
        if self.region not in self.servers.leases:
            raise ApiError(self.region, path, 404, "not found")
        return deepcopy(self.servers.leases[self.region])

    def items(self, path, **_):
        self._connect(path)
        return []

    def update(self, path, body, **query):
        self._connect(path)
        if path == lease.PATH:
            return self._store_lease(deepcopy(body))
        if body["spec"]["replicas"] and self.servers.denies_scale_up:
            raise ApiError(self.region, path, 400, "admission webhook denied the request")
        if "dryRun" not in query:
            self.servers.replicas[self.region] = body["spec"]["replicas"]
            self.servers.on_scale(self.region, body["spec"]["replicas"])
        return body

    def _store_lease(self, body):
        stored = self.servers.leases.get(self.region, {"metadata": {}})
        version = body["metadata"].get("resourceVersion")
        if version != stored["metadata"].get("resourceVersion"):
            raise ApiError(self.region, lease.PATH, 409 if version else 422, "wrong resourceVersion")
        body["metadata"]["resourceVersion"] = str(next(self.servers.versions))
        self.servers.leases[self.region] = body
        return deepcopy(body)

    def delete(self, path):
        self._connect(path)
        self.servers.leases.pop(self.region, None)

    def credential_expiry(self):
        return self.servers.expiry

    def close(self):
        pass
