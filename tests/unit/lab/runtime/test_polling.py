"""Polling with a timeout, in Python and in shell."""

import asyncio
import subprocess
from datetime import timedelta
from pathlib import Path

import pytest

from lab.runtime.polling import shell_wait_until, wait_until


def test_timeout_names_awaited_object() -> None:
    async def never() -> bool:
        return False

    with pytest.raises(TimeoutError, match=r"timed out after 0\.05 s waiting for the nodes' networks"):
        asyncio.run(wait_until(never, "the nodes' networks", timeout=timedelta(milliseconds=50)))


def test_polls_until_true() -> None:
    results = iter([False, False, True])

    async def condition() -> bool:
        return next(results)

    asyncio.run(wait_until(condition, "the third poll"))
    assert not list(results)


def test_shell_wait_succeeds(tmp_path: Path) -> None:
    script = f"(sleep 0.1; echo ready > written) & {shell_wait_until('test -s written')}; cat written"
    result = subprocess.run(["sh", "-c", script], cwd=tmp_path, capture_output=True, text=True, check=True)
    assert result.stdout == "ready\n"


def test_shell_wait_times_out(tmp_path: Path) -> None:
    """The script overrides `sleep`, so that the polls take no time."""
    script = f"sleep() {{ :; }}; {shell_wait_until('test -s written')}; echo continued"
    result = subprocess.run(["sh", "-c", script], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stdout) == (1, "")
