"""Build and inspect the OCI image archives that kubeadm lab nodes import instead of using a registry.

Every built-in image is the nodes' root file system with its own entrypoint. A node mounts that file system over the
snapshot of a placeholder layer, so nothing is unpacked and all nodes share one page cache.
"""

import hashlib
import io
import json
import os
import tarfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from meshproof.lab.calico import seed as calico
from meshproof.lab.calico.bird import BIRD_CONFIG, BIRD_SOCKET
from meshproof.lab.cilium import seed as cilium
from meshproof.lab.cluster.manifests import PAUSE_IMAGE
from meshproof.lab.database import standin
from meshproof.lab.kubeadm.rootfs import COREDNS, KUBERNETES
from meshproof.provision.errors import ProvisionError
from meshproof.provision.lab_options import IMAGES_VARIABLE

PYTHON = "docker.io/library/python:3.15-slim"  # the default probe image, by name only

_NAME = "io.containerd.image.name"
_ENVIRONMENT = ("PATH=/usr/local/bin:/usr/sbin:/usr/bin", "GOMAXPROCS=1", "GOGC=300")
"""The images' environment. It saves idle threads and garbage collections, as dozens of Go programs share the host."""
_CONFIGS: Mapping[str, Mapping[str, Any]] = {
    **{f"lab.test/kube-{name}:v{KUBERNETES}": {} for name in ("apiserver", "controller-manager", "scheduler", "proxy")},
    f"lab.test/coredns:v{COREDNS}": {"Entrypoint": ["coredns"]},
    PAUSE_IMAGE: {"Entrypoint": ["catatonit", "-P"], "User": "65535:65535"},
    standin.ETCD_IMAGE: {"Entrypoint": ["etcd"]},
    standin.MEMBER_IMAGE: {"Entrypoint": standin.entry_point()},
    PYTHON: {"Cmd": ["python3"]},
}
# Like calico-node, wait for confd's output and stop BIRD with SIGKILL: without a NOTIFICATION, peers retain its routes
# under graceful restart. Unlike calico-node, skip graceful restart recovery after a reboot, where it would wait 240 s
# for a dead peer.
_CALICO_NODE = f"""\
until test -s {BIRD_CONFIG}; do sleep 0.1; done
trap 'kill -KILL $bird' TERM
bird $(ip route show proto bird | grep -q . && echo -R) -f -s {BIRD_SOCKET} -c {BIRD_CONFIG} &
bird=$!
wait $bird
"""
_TYPHA = "log=/var/log/calico/typha/$POD_NAME.log; until test -e $log; do sleep 0.1; done; exec tail -n +1 -F $log"
_IDLE = "exec sleep infinity"
_STAND_INS = {
    calico.CALICO_NODE_IMAGE: _CALICO_NODE,
    f"docker.io/calico/typha:{calico.CALICO_VERSION}": _TYPHA,
    f"docker.io/calico/kube-controllers:{calico.CALICO_VERSION}": _IDLE,
    **dict.fromkeys((cilium.AGENT_IMAGE, cilium.OPERATOR_IMAGE, cilium.CLUSTERMESH_IMAGE, cilium.ETCD_IMAGE), _IDLE),
}
"""Image -> shell script. The agents process implements a component for as long as its container runs."""
_CILIUM_TOOL = Path(__file__).parents[1] / "cilium/dbg/program.py"
CNI_PLUGIN = "/opt/lab/cni-plugin"
"""The stand-in CNI plugin in the images of the simulated CNIs."""


def stand_in_archive() -> bytes:
    """Return an OCI archive of the simulated Calico and Cilium images, with the CNI plugin and Cilium's tools."""
    programs = {
        f"usr/local/bin/{name}": _CILIUM_TOOL.read_bytes() for name in ("cilium", "cilium-dbg", "cilium-health")
    }
    programs[CNI_PLUGIN.lstrip("/")] = Path(__file__).with_name("cni_plugin.py").read_bytes()
    configs = {image: {"Entrypoint": ["catatonit", "--", "sh", "-c", script]} for image, script in _STAND_INS.items()}
    return archive(configs, [program_layer(programs)])


def program_layer(programs: Mapping[str, bytes]) -> bytes:
    """Return an uncompressed image layer (a tar file) of executables; `programs` maps relative paths to contents."""
    return _tar(programs, mode=0o755)


def archive(configs: Mapping[str, Mapping[str, Any]] = _CONFIGS, layers: Sequence[bytes] = ()) -> bytes:
    """Return a tar file in the OCI image layout; `configs` maps image names to execution parameters.

    `layers` are uncompressed tar files that each image has on top of the root file system.
    """
    files = {"oci-layout": b'{"imageLayoutVersion": "1.0.0"}'}

    def blob(kind: str, content: bytes | dict[str, Any]) -> dict[str, Any]:
        data = content if isinstance(content, bytes) else json.dumps(content).encode()
        digest = hashlib.sha256(data).hexdigest()
        files[f"blobs/sha256/{digest}"] = data
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": len(data)}

    stack = [blob("layer.v1.tar", layer) for layer in (_tar({"meshproof-placeholder": b""}), *layers)]
    digests = [layer["digest"] for layer in stack]
    common = {"architecture": "amd64", "os": "linux", "rootfs": {"type": "layers", "diff_ids": digests}}
    manifests = []
    for name, settings in configs.items():
        # The label makes image IDs unique; a pod's status could otherwise show another image's name.
        process = {
            "Env": _ENVIRONMENT,
            "Labels": {"name": name},
            **settings,
        }
        config = blob("config.v1+json", {**common, "config": process})
        manifest = blob("manifest.v1+json", {"schemaVersion": 2, "config": config, "layers": stack})
        manifests.append(manifest | {"annotations": {_NAME: name}})
    return _tar(files | {"index.json": json.dumps({"schemaVersion": 2, "manifests": manifests}).encode()})


def user_directory() -> Path | None:
    """Return the directory of image archives and charts set by `--images` or $MESHPROOF_IMAGES, or None."""
    configured = os.environ.get(IMAGES_VARIABLE)
    return Path(configured).expanduser().resolve() if configured else None


def list_images(directory: Path | None) -> list[str]:
    """Return the image names in a directory's `*.tar` files, which are OCI or `docker save` archives.

    Raises:
        ProvisionError: the directory has no archives, or one is invalid.
    """
    archives = sorted(directory.glob("*.tar")) if directory else []
    if directory and not archives:
        raise ProvisionError(
            "no image archives", where=f"--images {directory}", expected="a directory with *.tar files"
        )
    return [name for file in archives for name in _names(file)]


def _names(file: Path) -> list[str]:
    try:
        with tarfile.open(file, "r:") as tar:
            members = {os.path.normpath(member.name): member for member in tar}
            listing = json.load(tar.extractfile(members.get("manifest.json") or members["index.json"]) or io.BytesIO())
        if isinstance(listing, list):
            return [name for image in listing for name in image["RepoTags"]]
        annotations = [image["annotations"] for image in listing["manifests"]]
        return [image.get(_NAME) or image["org.opencontainers.image.ref.name"] for image in annotations]
    except (OSError, tarfile.TarError, ValueError, KeyError, TypeError) as error:
        raise ProvisionError(
            "not an uncompressed archive of named images",
            where=str(file),
            observed=repr(error),
            remedy="write it with `docker save -o FILE NAME:TAG` or `ctr images export FILE NAME:TAG`",
        ) from None


def _tar(files: Mapping[str, bytes], mode: int = 0o644) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, data in files.items():
            member = tarfile.TarInfo(name)
            member.size, member.mode = len(data), mode
            tar.addfile(member, io.BytesIO(data))
    return buffer.getvalue()
