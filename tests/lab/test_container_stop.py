"""Stopping a container also kills its detached processes."""

from __future__ import annotations

import os
import select
import subprocess

import pytest

from lab.kube.kubelet.process import end_all_with, mounts_of
from lab.runtime.host import LabUnavailableError, unshare_options

_DETACHED = "setsid sh -c 'echo $$; exec sleep 600' & wait"


def test_kills_detached_processes():
    try:
        options = [option for option in unshare_options() if option in ("--user", "--map-root-user")]
    except LabUnavailableError as reason:
        pytest.skip(str(reason))
    init = subprocess.Popen(["unshare", *options, "--mount", "sh", "-c", _DETACHED], stdout=subprocess.PIPE, text=True)
    assert init.stdout is not None
    detached = os.pidfd_open(int(init.stdout.readline()))
    with mounts_of(init.pid) as mounts, mounts_of(os.getpid()) as host_mounts:
        assert mounts is not None
        assert mounts != host_mounts
        init.kill()
        init.wait()
        assert not select.select([detached], [], [], 0)[0]
        end_all_with(mounts)
    assert select.select([detached], [], [], 10)[0]
    os.close(detached)
