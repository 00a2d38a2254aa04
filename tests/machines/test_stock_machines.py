"""`provision up` with the ssh provider, and then the README's commands, on machines that have only a stock Debian."""

import json
import os
import signal
import subprocess
import sys
from datetime import timedelta
from pathlib import Path
from subprocess import CalledProcessError

import yaml

from meshproof.polling import poll
from tests.machines.machines import REGIONS, USER

MESHPROOF = (sys.executable, "-m", "meshproof")
UP = (*MESHPROOF, "provision", "up", "mesh.yaml")
PROVISIONING_FAILED = 4
RESTART_TIMEOUT = timedelta(minutes=10)
WAIVER = {"owner": "tests", "expiry": "2100-01-01"}


def write_design(machines):
    folder = machines["a1"].folder
    hosts = [{"region": host.region, "name": name, "private_address": host.address} for name, host in machines.items()]
    regions = [
        {
            "name": name,
            "node_cidr": f"10.{number}.1.0/24",
            "pod_cidr": f"192.168.{number * 64}.0/18",
            "service_cidr": f"172.{20 + number}.0.0/16",
            "block_size": 24,
            "node_count": sum(host["region"] == name for host in hosts),
        }
        for number, name in enumerate(REGIONS)
    ]
    design = {
        "name": "stock",
        "provider": {"kind": "ssh", "hosts": hosts},
        "ssh": {"user": USER, "identity_file": f"{folder}/client.key", "known_hosts": f"{folder}/known_hosts"},
        "cni": {"kind": "native"},
        "regions": regions,
        "waivers": [{"requirement": "NET-DNS-014", "object": "*", "reason": "site-b has one node"} | WAIVER],
    }
    Path("mesh.yaml").write_text(yaml.safe_dump(design))


def meshproof(arguments, kubeconfig=""):
    subprocess.run([*MESHPROOF, *arguments.split()], env=os.environ | {"KUBECONFIG": kubeconfig}, check=True)


def administrator():
    return os.pathsep.join(f"{os.environ['MESHPROOF_HOME']}/environments/stock/{name}.kubeconfig" for name in REGIONS)


def set_up_verifier():
    meshproof("init --context site-a --context site-b -o prod.yaml", administrator())
    meshproof("rbac prod.yaml --apply", administrator())
    meshproof("kubeconfig prod.yaml -o verifier.kubeconfig", administrator())


def verify():
    """Run the suites, which must pass, and return the requirements that were met."""
    meshproof("run prod.yaml", "verifier.kubeconfig")
    report = json.loads(Path("reports/latest/compliance.json").read_text())
    met = {row["id"] for row in report["requirements"] if row["verdict"] == "met"}
    assert {"NET-POD-002", "NET-DNS-001"} <= met
    return met


def failed_up():
    """Run `up`, which must fail, and return the lines of its errors without the ends of the logs."""
    result = subprocess.run(UP, capture_output=True, text=True)
    print(result.stderr)  # noqa: T201 - shown if the test fails
    assert result.returncode == PROVISIONING_FAILED
    assert "Traceback" not in result.stderr
    return "\n".join(line for line in result.stderr.splitlines() if not line.startswith("    | "))


def kill_up_when(machine, condition, then=":"):
    """Start `up`, and kill it as soon as a shell condition holds on the machine, which has run `then` by that time."""
    with (
        subprocess.Popen(UP) as up,
        subprocess.Popen(
            machine.command(f"until {condition}; do sleep 0.02; done; {then}"), stdin=subprocess.DEVNULL
        ) as watcher,
    ):
        poll(lambda: watcher.poll() is not None or up.poll() is not None, wait=0.02)
        watcher.terminate()
        up.kill()
    assert up.returncode == -signal.SIGKILL


def reboot(machines):
    for machine in machines:
        machine.succeeds("systemctl reboot")  # the connection may end first
    for machine in machines:
        machine.await_halt()
        machine.boot()
    for machine in machines:
        machine.await_login()


def list_objects(machine, arguments):
    return json.loads(machine.run(f"kubectl --kubeconfig /etc/kubernetes/admin.conf get {arguments} -o json"))["items"]


def await_cluster(machine):
    """Wait until each pod of the machine's cluster has restarted and is Ready, and the DNS Service leads to its pods.

    Ready pods are not enough: no EndpointSlice changes until the controller manager has acquired its Lease again.
    """
    booted = machine.run('date --utc --date "$(systemctl show --value -p UserspaceTimestamp)" +%FT%T').strip()

    def have_returned():
        pods = list_objects(machine, "pods -A")
        for status in (status for pod in pods for status in pod["status"].get("containerStatuses", ())):
            if not status["ready"] or status["state"].get("running", {}).get("startedAt", "") <= booted:
                return False
        dns_pods = list_objects(machine, "pods -A -l k8s-app=kube-dns")
        [dns] = list_objects(machine, "endpointslices -A -l k8s-app=kube-dns")
        backends = {endpoint["addresses"][0] for endpoint in dns["endpoints"] or () if endpoint["conditions"]["ready"]}
        return backends == {pod["status"].get("podIP") for pod in dns_pods}

    assert poll(
        have_returned, within=RESTART_TIMEOUT, wait=2, transient=lambda error: isinstance(error, CalledProcessError)
    )


def test_up_verify_reboot_and_down(machines):
    write_design(machines)
    machines["a1"].await_login()
    assert not machines["a1"].succeeds("command -v containerd kubelet curl iptables")

    subprocess.run(UP, check=True)
    set_up_verifier()
    met = verify()
    assert machines["a2"].run("systemctl is-system-running --wait || systemctl --failed") == "running\n"

    reboot(machines.values())
    await_cluster(machines["a1"])
    await_cluster(machines["b1"])
    assert verify() == met
    machines["a2"].run("nft list table ip pod-masquerade")
    machines["a2"].run("systemctl restart nftables; systemctl start pod-masquerade; nft list table ip pod-masquerade")

    meshproof("provision down mesh.yaml")
    reboot(machines.values())
    traces = "pgrep -l 'kube|etcd|shim' || true; nft list tables; ls -d /var/lib/meshproof /etc/cni/net.d/* || true"
    assert [machine.run(traces) for machine in machines.values()] == ["", "", ""]


def test_up_resumes_after_each_fault(machines, downloads):
    control_plane, worker, other = machines.values()
    write_design(machines)
    for machine in machines.values():
        machine.await_login()
        machine.run("cloud-init status --wait || true")

    # As if the machine had failed while dpkg ran: the program is there, but its package is not configured.
    downloads.corrupted.add("kubelet")
    kill_up_when(worker, "[[ -e /usr/bin/containerd ]]", then="pkill -KILL -f '^(bash -s|apt-get|/usr/bin/dpkg)'")
    assert worker.run("dpkg --audit; ls /var/lib/meshproof/installing").count("\n") > 1

    assert failed_up().count("/kubelet does not have the SHA-256") == len(machines)
    assert worker.run("ls /usr/local/bin; dpkg --audit") == "kubeadm\n"
    downloads.corrupted.clear()

    downloads.interruptions["kubelet"] = 1000
    assert failed_up().count("cannot download https://") == len(machines)
    assert worker.run("ls /usr/local/bin") == "kubeadm\n"
    downloads.interruptions["kubelet"] = 2

    # Swap belongs to the host's kernel, so the machines only read that it is on.
    swaps = "Filename Type Size Used Priority\n/swapfile file 1048572 0 -2"
    for machine in machines.values():
        machine.run(f"echo '{swaps}' >/run/swaps; mount --bind /run/swaps /proc/swaps")
    other.run(f"systemd-run python3 -c '{HOLD_APT_LOCKS}'; until [[ -e /run/locked ]]; do sleep 0.1; done")

    kill_up_when(control_plane, "[[ -e /etc/kubernetes/manifests/etcd.yaml ]]", then="pkill -KILL -x kubeadm")
    assert other.succeeds("test -e /run/unlocked")

    subprocess.run(UP, check=True)
    set_up_verifier()
    verify()


HOLD_APT_LOCKS = """
import fcntl, pathlib, subprocess, time
locks = [open(path, "w") for path in ("/var/lib/apt/lists/lock", "/var/lib/dpkg/lock-frontend")]
for lock in locks:
    fcntl.lockf(lock, fcntl.LOCK_EX)
pathlib.Path("/run/locked").touch()
while locks:
    while subprocess.run(["pgrep", "-x", "apt-get"]).returncode:
        time.sleep(0.02)
    time.sleep(15)
    locks.pop(0).close()
pathlib.Path("/run/unlocked").touch()
"""
