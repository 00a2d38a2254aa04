"""Keep a run's bulk traffic apart from its measurements, across threads and pytest-xdist workers.

Each kind of use has a file, on which its users hold a shared flock(2). A user joins those of its own kind even if the
other kind is waiting: a run has finitely many, and taking turns would run them one after another.
"""

import fcntl
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from meshproof.model.network_use import NetworkUse
from meshproof.storage.locks import lock_file
from meshproof.storage.run_folder import Run

_CONFLICTS_WITH = {NetworkUse.BULK: NetworkUse.QUIET, NetworkUse.QUIET: NetworkUse.BULK}


@contextmanager
def reserve_network(run: Run, use: NetworkUse) -> Iterator[None]:
    """Reserve the network during the block, either for bulk traffic or for measurements that need a quiet network.

    It first waits until the other kind of use has ended. The block must not wait for facts: their observer may be
    waiting for this reservation, which would deadlock.
    """
    with ExitStack() as reservation:
        while use and (busy := _try_to_reserve(run, use, reservation)):
            with lock_file(busy):
                pass  # its users have finished
        yield


def _try_to_reserve(run: Run, use: NetworkUse, reservation: ExitStack) -> Path | None:
    """Lock the network for `use` in `reservation` and return None, or return the lock file of a conflicting use."""
    with lock_file(run.facts / ".network-scheduler.lock"):
        for kind in use:
            conflicting = _file_of(run, _CONFLICTS_WITH[kind])
            if _is_locked(conflicting):
                return conflicting
        for kind in use:
            reservation.enter_context(lock_file(_file_of(run, kind), fcntl.LOCK_SH))
    return None


def _file_of(run: Run, kind: NetworkUse) -> Path:
    return run.facts / f".network-{kind.name}.lock"


def _is_locked(path: Path) -> bool:
    try:
        with lock_file(path, fcntl.LOCK_EX | fcntl.LOCK_NB):
            return False
    except BlockingIOError:
        return True
