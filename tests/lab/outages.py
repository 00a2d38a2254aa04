"""Observe the outages of an aws-calico lab."""

import subprocess
from datetime import timedelta

from tenacity import retry, retry_if_result, stop_after_delay, wait_fixed

from meshproof.kube.database import is_member
from meshproof.lab.access import LabAccess, environment
from meshproof.lab.topology import aws_calico
from meshproof.model.fleet import OutageMode
from meshproof.model.preconditions import PreconditionError
from meshproof.polling import poll
from meshproof.probes.observers.formation.workloads import read_pod
from meshproof.scenarios.restarts import RestartHistory

LOST, OTHER = "us-east-1", "us-east-2"
LIST_LEFTOVERS = """
for name in $(ls /run/netns | grep -v '[.]'); do nsenter --net=/run/netns/$name nft list tables; done | grep outage
nft list tables | grep outage
for router in /run/netns/vpc-*; do nsenter --net=$router ip -br link show; done | grep DOWN
grep -l '^State:.T' /proc/[0-9]*/status
grep -l 'outage-time[r]' /proc/[0-9]*/cmdline
ls /run/lab | grep outage
true
"""
"""Prints one line for each rule, link, process or file that an outage left behind."""


def leftovers(lab):
    argv = LabAccess(lab).management_command(["sh", "-c", LIST_LEFTOVERS])
    return subprocess.run(argv, capture_output=True, text=True, env=environment(), check=True).stdout


@retry(retry=retry_if_result(lambda value: not value), wait=wait_fixed(0.05), stop=stop_after_delay(60))
def wait_until(condition):
    return condition()


def pings(at, location, target):
    return at(location, "ping", "-q", "-c", "1", "-W", "1", target).returncode == 0


def address(region, number=1):
    """Return a node's InternalIP."""
    return str(aws_calico("any").region(region).nodes[number - 1].address)


def await_uptime(admin, *, lost=""):
    """Wait until a run on attached clusters no longer refuses an outage for the restarts of earlier tests."""

    def require_uptime():
        pods = [
            read_pod(region.name, pod, admin.plan.database)
            for region in admin.plan.regions
            for pod in admin.get(region.name, f"/api/v1/namespaces/{region.name}/pods")["items"]
            if is_member(pod, admin.plan.database, region.name)
        ]
        return RestartHistory().require_uptime(admin.plan, pods, OutageMode.PODS, [lost])

    poll(require_uptime, within=timedelta(minutes=3), transient=lambda error: isinstance(error, PreconditionError))
