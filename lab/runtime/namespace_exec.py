"""Run a command in a lab network namespace, with the mounts that a login on that node would have."""

from collections.abc import Sequence

from meshproof.lab.runtime import netns
from meshproof.lab.runtime.paths import host_tree

_ENTER_NODE = """\
if [ -e "$1/pid" ]; then
    read -r pid < "$1/pid" || { echo "$0 is powered off" >&2; exit 126; }
    shift
    exec nsenter --target "$pid" --mount --uts --ipc --pid /usr/bin/env -i HOME=/root TERM="$TERM" GOMAXPROCS=1 \
        PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin KUBECONFIG=/etc/kubernetes/admin.conf "$@"
fi
"""
# Mount the namespace's /sys and the node's CNI control sockets.
_MOUNT_NODE_FILES = """\
mount -t sysfs sysfs /sys 2>/dev/null
for cni in calico cilium; do
    if [ -d "$1/var/run/$cni" ]; then mkdir -p "/run/$cni" && mount --bind "$1/var/run/$cni" "/run/$cni"; fi
done
shift
exec "$@"
"""


def command_at(name: str, argv: Sequence[str], *, network_only: bool = False) -> list[str]:
    """Return the command line that runs `argv` in the named namespace, from inside the lab.

    On a node, it also enters the file system and PID namespace, unless `network_only` is set.
    As in a shell, the exit code is 127 if the program is not found and 126 if it cannot be run.
    """
    script = _MOUNT_NODE_FILES if network_only else _ENTER_NODE + _MOUNT_NODE_FILES
    enter = ["unshare", "--mount", "--propagation", "slave", "sh", "-c", script, name, str(host_tree(name))]
    return netns.command(name, [*enter, *argv])
