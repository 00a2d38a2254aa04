"""Create and enter named network namespaces, compatible with `ip netns`.

setns(2) affects only the calling thread. A socket stays in the namespace in which it was created, so callers usually
open it inside and use it outside.
"""

import ctypes
import fcntl
import os
import socket
import struct
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

NETNS_DIR = Path("/run/netns")

_CURRENT_NETNS = "/proc/thread-self/ns/net"
_MS_BIND = 0x1000
_MNT_DETACH = 2
_SIOCSIFFLAGS = 0x8914
_IFF_UP = 0x1

_libc = ctypes.CDLL(None, use_errno=True)


def path(name: str) -> Path:
    """Return the namespace's mount point. Raises ValueError unless the name is a valid file name."""
    if not name or "/" in name or name in (".", ".."):
        raise ValueError(f"invalid network namespace name {name!r}")
    return NETNS_DIR / name


def create(name: str) -> None:
    """Create a network namespace with its loopback interface up.

    Raises:
        FileExistsError: the name is in use.
        OSError: a system call failed; `filename` is the namespace's path.
    """
    target = path(name)
    NETNS_DIR.mkdir(parents=True, exist_ok=True)
    os.close(os.open(target, os.O_RDONLY | os.O_CREAT | os.O_EXCL, 0o444))
    original_fd = os.open(_CURRENT_NETNS, os.O_RDONLY | os.O_CLOEXEC)
    try:
        _call("unshare", target, os.CLONE_NEWNET)
        try:
            _call("mount", target, _CURRENT_NETNS.encode(), bytes(target), b"none", _MS_BIND, None)
            loopback_up()
        finally:
            _setns(original_fd, target)
    except OSError:
        delete(name)
        raise
    finally:
        os.close(original_fd)


def delete(name: str) -> None:
    """Remove a network namespace's name; it persists while in use. Raises FileNotFoundError if the name is unknown."""
    target = path(name)
    _libc.umount2(bytes(target), _MNT_DETACH)  # fails harmlessly if the file was never mounted
    target.unlink()


def link(name: str, target: Path) -> None:
    """Make `name` refer to the network namespace mounted at `target`, replacing any previous use of the name."""
    path(name).unlink(missing_ok=True)
    path(name).symlink_to(target)


def unlink(name: str, target: Path) -> None:
    """Remove the network namespace name `name`, but only if it is still a link to `target`."""
    if path(name).is_symlink() and path(name).readlink() == target:
        path(name).unlink()


@contextmanager
def inside(name: str) -> Iterator[None]:
    """Move the calling thread into the namespace for the duration of the block.

    Do not `await` in the block: other coroutines would run in the wrong namespace. Threads and processes started in the
    block stay in the namespace.

    Raises:
        OSError: the namespace does not exist (FileNotFoundError) or cannot be entered.
    """
    target = path(name)
    with Path(_CURRENT_NETNS).open("rb", buffering=0) as original:
        with target.open("rb", buffering=0) as namespace:
            _setns(namespace.fileno(), target)
        try:
            yield
        finally:
            _setns(original.fileno(), _CURRENT_NETNS)


def open_socket(name: str, family: int, kind: int, proto: int = 0) -> socket.socket:
    """Create a socket in the namespace. Raises FileNotFoundError if the namespace does not exist."""
    with inside(name):
        return socket.socket(family, kind, proto)


def listening_socket(name: str, address: str, port: int) -> socket.socket:
    """Create a TCP listener in the namespace. Raises OSError if it cannot be entered or the bind fails."""
    with inside(name):
        return socket.create_server((address, port), backlog=128)


def command(name: str, argv: Sequence[str]) -> list[str]:
    """Return the command line that runs `argv` in the namespace, without changing mounts."""
    return ["nsenter", f"--net={path(name)}", "--", *argv]


def _setns(fd: int, target: os.PathLike[str] | str) -> None:
    _call("setns", target, fd, os.CLONE_NEWNET)


def _call(function: str, target: os.PathLike[str] | str, *arguments: object) -> None:
    """Call a libc function by name, and raise OSError with `target` as its file name on failure.

    Python has no `mount`, and the errors of `os.setns` and `os.unshare` would not name the namespace.
    """
    if getattr(_libc, function)(*arguments) != 0:
        error = ctypes.get_errno()
        raise OSError(error, f"{function}: {os.strerror(error)}", os.fspath(target))


def loopback_up() -> None:
    """Bring `lo` up in this thread's namespace."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        fcntl.ioctl(sock, _SIOCSIFFLAGS, struct.pack("16sh22x", b"lo", _IFF_UP))
