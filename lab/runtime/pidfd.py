"""Process file descriptors (Linux 5.3); see pidfd_open(2).

Python omits `os.pidfd_open` if it was built with older kernel headers, as conda-forge's 3.15.1 is.
"""

import ctypes
import os

_SYS_PIDFD_SEND_SIGNAL, _SYS_PIDFD_OPEN = 424, 434

_libc = ctypes.CDLL(None, use_errno=True)


def pidfd_open(pid: int) -> int:
    """Return a descriptor that becomes readable when the process exits. Raises ProcessLookupError."""
    return _syscall(_SYS_PIDFD_OPEN, pid, 0)


def pidfd_send_signal(descriptor: int, signal: int) -> None:
    """Send a signal to the descriptor's process. Raises ProcessLookupError or PermissionError."""
    _syscall(_SYS_PIDFD_SEND_SIGNAL, descriptor, signal, 0, 0)


def _syscall(*arguments: int) -> int:
    result: int = _libc.syscall(*map(ctypes.c_long, arguments))
    if result < 0:
        error = ctypes.get_errno()
        raise OSError(error, os.strerror(error))
    return result
