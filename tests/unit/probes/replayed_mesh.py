"""Gather the routing tables of a healthy mesh of any size from replayed responses; print requests and bytes as JSON.

python -m tests.unit.probes.replayed_mesh PROFILE NODES_PER_REGION
"""

import json
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

from meshproof.kube.exec import ExecResult
from meshproof.kube.retries import RequestPolicy
from meshproof.model.fleet import ClusterHandle, Fleet
from meshproof.probes.agent.digests import reduce_rows
from meshproof.probes.observers.observer import observe
from meshproof.probes.runtime.agent_client import RESULT_MARK, agent_program
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbeSet
from meshproof.probes.runtime.tables import LINE_BREAK
from meshproof.storage.facts import facts_file, write_facts
from tests.unit.analysis.large_world import LargeMesh

BANNER = "BIRD v0.3.3+birdv1.6.8 ready.\n"
ROUND_TRIPS_PER_EXEC = 4
"""TCP, TLS, the WebSocket upgrade and the output."""

ROWS = {
    "fib": '["{block}",[["unicast",80,null,[["{tunnel}","vxlan.calico","vxlan",true,"{address}"]]]]]',
    "rib": "{block}   via 10.0.{zone}.1 on eth0 [Node_10_0_1_10 00:00:00 from 10.0.1.10] * (100/?) [AS64513i]\n"
    "\tType: BGP unicast univ\n\tBGP.origin: IGP\n\tBGP.as_path: 64513\n\tBGP.next_hop: {address}\n"
    "\tBGP.local_pref: 100",
    "sets": "add cali40all-vxlan-net {address}",
    "cilium_fib": '["{block}",[["unicast",2,null,[["10.255.0.1","cilium_host","veth",false,null]]]]]',
    "nodes": '  {{\n    "name": "{region}/{name}",\n    "primary-address": {{\n      "ipv4": {{\n'
    '        "alloc-range": "{block}",\n        "ip": "{address}"\n      }}\n    }}\n  }}',
    "ipcache": "{block} identity=2 encryptkey=0 tunnelendpoint={address} flags=hastunnel",
}
"""By table, the row that a node has for each other node, as the pod prepares it."""


class ReplayedMesh(Clusters):
    """Nodes in three zones, each without rows for itself and with a route of its own. `cost` counts what is sent."""

    def __init__(self, profile, count, round_trip=0.0):
        self.world, self.round_trip = LargeMesh(profile, count, 0), round_trip
        handles = tuple(ClusterHandle(region.name, "unused", region.name) for region in self.world.plan.regions)
        super().__init__(Fleet(self.world.plan, "replay", handles, frozenset()), "run")
        self.nodes, self.cost, self._counting = self.world.lab.nodes, Counter(), threading.Lock()
        self.positions = {node.name: index for index, node in enumerate(self.nodes)}
        self._rows = cache(self._all_rows)

    def cluster(self, region):
        return ReplayedCluster(self, region)

    def gather(self):
        """Run the real observers of the tables concurrently, and return the facts by family."""
        pods, families = ProbeSet("run", "meshproof", "", tuple(self.world.hosts)), ("routing", "forwarding")
        with ThreadPoolExecutor() as pool:
            return dict(zip(families, pool.map(lambda family: observe(family, self, pods), families), strict=True))

    def respond(self, request, response, round_trips):
        time.sleep(round_trips * self.round_trip)
        with self._counting:
            self.cost.update(requests=1, bytes=len(request) + len(response))
        return response.encode()

    def table(self, name, node, known):
        rows = list(self._rows(name, self.positions[node] % 3))
        del rows[self.positions[node]]
        if name.endswith("fib"):
            rows.append(f'["{self.nodes[self.positions[node]].block}",[["blackhole",80,null,[]]]]')
        return reduce_rows(rows, known)

    def _all_rows(self, name, zone):
        row = ROWS[name].replace("\n", LINE_BREAK)
        return [row.format(**vars(node), tunnel=node.tunnel_address, zone=zone) for node in self.nodes]


class ReplayedCluster:
    """Answers the requests of those observers. Pods are named after their nodes."""

    def __init__(self, mesh, region):
        self.mesh, self.region, self.policy = mesh, region, RequestPolicy()

    def items(self, path, **_query):
        pods = [
            {
                "metadata": {"namespace": "kube-system", "name": node.name},
                "spec": {"nodeName": node.name},
                "status": {"phase": "Running"},
            }
            for node in self.mesh.nodes
            if node.region == self.region
        ]
        return json.loads(self.mesh.respond(path, json.dumps(pods), 1))

    def exec(self, _namespace, pod, command, *, stdin, **_options):
        table, script = self.mesh.table, command[-1]
        request = stdin.removeprefix(agent_program()).decode()  # a run sends the agent to each pod anyway
        known = request.splitlines() or ["", "", ""]
        if command[0] == "python3":
            (operation,) = json.loads(known[1])["operations"]
            rows = table("fib" if self.mesh.world.calico else "cilium_fib", pod[len("host-") :], operation["known"])
            result = json.dumps({"operations": [{"links": [], "rows": rows}], "control_failure": ""})
            output = f"{RESULT_MARK.decode()}{len(result)} {result}"
        elif "birdcl" in script:
            output = f"{BANNER}--- routes ---\n{BANNER}{table('rib', pod, known[0])}"
        elif "ipset" in script:
            output = table("sets", pod, known[0])
        else:
            output = (
                f"\x1enodes\n{table('nodes', pod, known[0])}\n\x1e=0\n\x1etunnels\n\n\x1e=1 unknown command\n"
                f"\x1eipcache\n{table('ipcache', pod, known[2])}\n\x1e=0\n"
            )
        return ExecResult(0, self.mesh.respond(script + request, output, ROUND_TRIPS_PER_EXEC), b"")


if __name__ == "__main__":
    mesh = ReplayedMesh(sys.argv[1], int(sys.argv[2]), round_trip=0.08)
    with TemporaryDirectory() as folder:
        for family, facts in mesh.gather().items():
            assert not facts.gaps, facts.gaps[0]
            write_facts(facts_file(Path(folder), family), facts)
    print(json.dumps(mesh.cost))  # noqa: T201
