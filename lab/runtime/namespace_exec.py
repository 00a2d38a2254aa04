"""Run a command in a lab network namespace, with the mounts that a login on that node would have."""

from __future__ import annotations

from collections.abc import Sequence

from lab.runtime import netns
from lab.runtime.agents_config import host_tree
from lab.runtime.node_files import FOLDERS

# For a real node, enter its namespaces. For a simulated one, mount its /sys, its CNI control sockets and those of its
# /etc directories that also exist on the host.
_ENTER_SCRIPT = """\
if [ -e "$1/pid" ]; then
    read -r pid < "$1/pid" || { echo "$0 is powered off" >&2; exit 126; }
    shift
    exec nsenter --target "$pid" --mount --uts --ipc --pid /usr/bin/env -i HOME=/root TERM="$TERM" \
        PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin KUBECONFIG=/etc/kubernetes/admin.conf "$@"
fi
mount -t sysfs sysfs /sys 2>/dev/null
for cni in calico cilium; do
    if [ -d "$1/var/run/$cni" ]; then mkdir -p "/run/$cni" && mount --bind "$1/var/run/$cni" "/run/$cni"; fi
done
for folder in FOLDERS; do
    if [ -d "$1/$folder" ] && [ -d "/$folder" ]; then mount --bind "$1/$folder" "/$folder"; fi
done
shift
exec "$@"
""".replace("FOLDERS", " ".join(FOLDERS))


def command_at(name: str, argv: Sequence[str]) -> list[str]:
    """Return the command line that runs `argv` in the named namespace, from inside the lab.

    As in a shell, the exit code is 127 if the program is not found and 126 if it cannot be run.
    """
    enter = ["unshare", "--mount", "--propagation", "slave", "sh", "-c", _ENTER_SCRIPT, name, str(host_tree(name))]
    return netns.command(name, [*enter, *argv])
