"""Map container images to host programs; the simulated kubelet never pulls an image."""

from __future__ import annotations

import re
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from analysis.parsers.images import image_tag
from lab.database import cockroach, standin
from lab.dns import server
from lab.runtime.host import coredns_program, etcd_program
from lab.runtime.polling import shell_wait_until

BIRD_SOCKET = "/var/run/calico/bird.ctl"
BIRD_CONFIG = "/var/run/calico/bird.cfg"

_ENTRYPOINTS: tuple[tuple[str, tuple[str, ...]], ...] = (
    # Like calico-node, wait for confd's output and stop BIRD with SIGKILL: without a NOTIFICATION, peers retain its
    # routes under graceful restart. The configuration is next to the socket because pods share the host's /etc.
    # Unlike calico-node, skip graceful restart recovery after a reboot, where it would wait 240 s for a dead peer.
    (
        r"calico/node",
        (
            "sh",
            "-c",
            f"{shell_wait_until('test -s ' + BIRD_CONFIG)}; trap 'kill -KILL $bird' TERM; "
            f"bird $(ip route show proto bird | grep -q . && echo -R) -f -s {BIRD_SOCKET} -c {BIRD_CONFIG} & "
            "bird=$!; wait $bird",
        ),
    ),
    (r"coredns", ("sh", "-c", server.CONTAINER_SCRIPT)),
    # The agents process implements Typha; the container only streams its log.
    (
        r"calico/typha",
        (
            "sh",
            "-c",
            f"log=/var/log/calico/typha/$POD_NAME.log; {shell_wait_until('test -e $log')}; exec tail -n +1 -F $log",
        ),
    ),
    # The agents process implements these for as long as their containers run.
    (
        r"calico/kube-controllers|cilium/(cilium|operator-generic|clustermesh-apiserver)|pause",
        ("sleep", "infinity"),
    ),
    (r"etcd", ("etcd",)),
)

_COMMANDS: tuple[tuple[str, tuple[str, ...]], ...] = (
    (r"busybox|alpine|debian|ubuntu", ("sh",)),
    (r"python", ("python3",)),
)
"""Images with a CMD but no ENTRYPOINT."""

_CILIUM_TOOL = Path(__file__).parents[1] / "cilium" / "dbg" / "program.py"
_CILIUM_TOOLS = ("cilium", "cilium-health")
_WITHOUT_CILIUM_DBG = re.compile(r"v?1\.(\d|1[0-4])\.")
"""Tags before Cilium 1.15, which renamed the agent's CLI to `cilium-dbg`."""


class UnknownImageError(Exception):
    """A container has no `command`, and no host program is mapped to its image."""


def container_argv(container: Mapping[str, Any]) -> list[str]:
    """Return the argv for a container spec: `command` overrides the image's ENTRYPOINT, and `args` its CMD.

    Raises:
        UnknownImageError: the image is unknown and the spec has neither field.
    """
    args = list(container.get("args") or ())
    if command := container.get("command"):
        return resolve_python([*command, *args])
    image = container["image"]
    if _repository(image).endswith("coredns") and coredns_program():
        return resolve_python(["sh", "-c", server.REAL_CONTAINER_SCRIPT])
    if _repository(image) == standin.MEMBER_IMAGE_NAME:
        return [*standin.entry_point(), *args]
    if entry_point := _lookup_argv(image, _ENTRYPOINTS):
        return resolve_python([*entry_point, *args])
    if argv := args or _lookup_argv(image, _COMMANDS):
        return resolve_python(argv)
    raise UnknownImageError(f"image {image}: not available in the lab; set the container's `command`")


def container_programs(container: Mapping[str, Any]) -> dict[str, Path]:
    """Return the host files that make up a container's image, keyed by name in $PATH or by absolute path."""
    name = _repository(container["image"])
    if name == standin.MEMBER_IMAGE_NAME:
        return standin.files()
    if name == cockroach.IMAGE_NAME:
        return cockroach.files()
    if name.endswith("cilium/cilium"):
        renamed = not _WITHOUT_CILIUM_DBG.match(image_tag(container["image"]))
        return dict.fromkeys((*_CILIUM_TOOLS, "cilium-dbg") if renamed else _CILIUM_TOOLS, _CILIUM_TOOL)
    if name.endswith("coredns") and (program := coredns_program()):
        return {"coredns": program}
    return {"etcd": etcd_program()} if name.endswith("etcd") else {}


def resolve_python(argv: Sequence[str]) -> list[str]:
    """Replace `python` or `python3` in argv[0] with an interpreter that any user can run."""
    program, *rest = argv
    return [python_interpreter() if program in ("python", "python3") else program, *rest]


def python_interpreter() -> str:
    """Return the path of the pods' `python3`: the system's, else the base of this virtual environment."""
    system = Path("/usr/bin/python3")
    return str(system) if system.exists() else str(Path(sys._base_executable).resolve())  # type: ignore[attr-defined]


def _lookup_argv(image: str, table: Sequence[tuple[str, tuple[str, ...]]]) -> tuple[str, ...]:
    name = _repository(image)
    return next((argv for pattern, argv in table if re.search(rf"(^|/)({pattern})$", name)), ())


def _repository(image: str) -> str:
    """Strip the tag and digest."""
    return re.sub(r":[^/:]+$", "", image.split("@")[0])
