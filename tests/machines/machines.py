"""Stock Debian machines: containers that boot systemd, get their address by DHCP and are set up by cloud-init.

The calling process's network namespace is their router, and the network in which meshproof runs.
"""

import json
import os
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from meshproof.lab.kubeadm import nodes
from meshproof.polling import poll
from meshproof.provision.pki import generate_ssh_key
from tests.machines import cache
from tests.machines.server import ADDRESS as SERVER

CGROUPS_VARIABLE = "MESHPROOF_TEST_CGROUPS"
USER = "debian"
MACHINES = {"a1": (0, 0), "a2": (0, 1), "b1": (1, 0)}
"""Name -> (number of its region, number within the region)."""
REGIONS = ("site-a", "site-b")

_BOOT = Path(nodes.__file__).with_name("machine.sh")
_FILES = Path(__file__).with_name("container")


def shell(script: str) -> None:
    """Run a script on the router."""
    subprocess.run(["sh", "-ec", script], check=True)


def start_network(sites: list[str], folder: Path) -> subprocess.Popen:
    """Create a bridge for each region, and return the process of the DHCP and DNS server."""
    shell(f"ip link set lo up; ip address replace {SERVER}/32 dev lo; echo 1 >/proc/sys/net/ipv4/ip_forward")
    options = [f"--address=/{site}/{SERVER}" for site in sites]
    for number, region in enumerate(REGIONS):
        shell(f"ip link add {region} up type bridge; ip address add 10.{number}.1.1/24 dev {region}")
        options.append(f"--dhcp-range=10.{number}.1.0,static,255.255.255.0")
    for region, index in MACHINES.values():
        shell(f"ip route add 192.168.{region * 64 + index}.0/24 via 10.{region}.1.1{index}")
        options.append(f"--dhcp-host=02:00:00:00:0{region}:0{index},10.{region}.1.1{index}")
    isolated = (
        "--conf-file=/dev/null",
        "--no-resolv",
        "--no-hosts",
        "--local=/#/",
        f"--dhcp-leasefile={folder}/leases",
    )
    with (folder / "dnsmasq.log").open("w") as log:
        return subprocess.Popen(["dnsmasq", "--no-daemon", "--user=root", *isolated, *options], stderr=log)


@dataclass
class Machine:
    """One machine of `MACHINES`. `folder` has the client's SSH key and `known_hosts`, and gets the disk."""

    name: str
    folder: Path
    process: subprocess.Popen | None = None

    @property
    def address(self) -> str:
        return "10.{}.1.1{}".format(*MACHINES[self.name])

    @property
    def region(self) -> str:
        return REGIONS[MACHINES[self.name][0]]

    def create(self, client_key: str, ca_certificate: str) -> None:
        """Write what a cloud would give to cloud-init, and the few files that a container needs."""
        disk = self.folder / self.name / "upper"
        shutil.copytree(_FILES, disk)
        for path in (disk, *disk.rglob("*")):
            path.chmod(0o755)  # the modes of a checkout depend on its umask
        (self.folder / self.name / "logs").mkdir()
        public_key = generate_ssh_key(self.folder / f"{self.name}.key")
        with (self.folder / "known_hosts").open("a") as known_hosts:
            known_hosts.write(f"{self.address} {public_key}\n")
        user_data = {
            "ssh_authorized_keys": [client_key],
            "ssh_keys": {
                "ed25519_private": (self.folder / f"{self.name}.key").read_text(),
                "ed25519_public": public_key,
            },
            "ca_certs": {"trusted": [ca_certificate]},
            "apt": {"preserve_sources_list": True},
            "manage_etc_hosts": True,
        }
        seed = disk / "var/lib/cloud/seed/nocloud"
        seed.mkdir(parents=True)
        (seed / "user-data").write_text(f"#cloud-config\n{json.dumps(user_data)}\n")
        (seed / "meta-data").write_text(json.dumps({"instance-id": self.name, "local-hostname": self.name}))
        (seed / "network-config").write_text(json.dumps({"version": 2, "ethernets": {"eth0": {"dhcp4": True}}}))
        # kubeadm looks for the kernel's configuration, which Debian keeps there.
        if (kernel_config := Path("/boot", f"config-{os.uname().release}")).exists():
            (disk / "boot").mkdir()
            shutil.copy(kernel_config, disk / "boot")

    def boot(self) -> None:
        """Power the machine on, with a new network namespace: like a real one, it has lost its routes and rules."""
        mac = "02:00:00:00:0{}:0{}".format(*MACHINES[self.name])
        script = f"""
            ip link add eth0 address {mac} type veth peer name {self.name} netns 1
            nsenter --target 1 --net ip link set {self.name} up master {self.region}
            # A new namespace inherits these from the host. A real machine starts with the kernel's defaults.
            echo 0 >/proc/sys/net/ipv4/ip_forward
            exec bash "$@"
        """
        groups = os.environ[CGROUPS_VARIABLE].split(os.pathsep)
        boot = (_BOOT, self.folder / self.name, cache.path() / "disk", "", *groups)
        with (self.folder / self.name / "console.log").open("a") as log:
            command = ["unshare", "--net", "sh", "-ec", script, "-", *boot]
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def await_login(self) -> None:
        """Wait until a login works."""
        poll(lambda: self.process.poll() is not None or self.succeeds("true"))
        assert self.process.poll() is None, (self.folder / self.name / "console.log").read_text()

    def await_halt(self) -> None:
        """Wait until the machine's processes have ended, and unplug it."""
        self.process.wait()
        subprocess.run(["ip", "link", "delete", self.name], capture_output=True)  # unless its namespace has gone

    def power_off(self) -> None:
        """Kill all processes of the machine."""
        if self.process.poll() is None:
            os.kill(int((self.folder / self.name / "pid").read_text()), 9)
        self.await_halt()

    def command(self, script: str) -> list[str]:
        """Return the command line that runs a script as root."""
        options = ("-F/dev/null", f"-oUserKnownHostsFile={self.folder}/known_hosts", "-oBatchMode=yes")
        options += ("-oServerAliveInterval=5",)  # a machine that reboots may vanish without closing the connection
        quoted = script.replace("'", r"'\''")
        return ["ssh", *options, f"-i{self.folder}/client.key", f"{USER}@{self.address}", f"sudo bash -ec '{quoted}'"]

    def succeeds(self, script: str) -> bool:
        return subprocess.run(self.command(script), stdin=subprocess.DEVNULL, capture_output=True).returncode == 0

    def run(self, script: str) -> str:
        """Return the output of a script, which must succeed."""
        return subprocess.check_output(self.command(script), stdin=subprocess.DEVNULL, text=True)
