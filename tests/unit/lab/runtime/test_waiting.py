"""A wait of the lab ends: with what was waited for, or with words that say what did not come."""

import asyncio
import subprocess
from datetime import timedelta
from pathlib import Path

import pytest

from lab.runtime.waiting import until_in_shell, wait_until


def test_what_does_not_come_is_named() -> None:
    async def never() -> bool:
        return False

    with pytest.raises(TimeoutError, match=r"the nodes' networks: not there within 0\.05 s"):
        asyncio.run(wait_until(never, "the nodes' networks", within=timedelta(milliseconds=50)))


def test_what_comes_late_is_waited_for() -> None:
    answers = iter([False, False, True])

    async def at_last() -> bool:
        return next(answers)

    asyncio.run(wait_until(at_last, "the third answer"))
    assert not list(answers)


def test_a_container_goes_on_once_its_configuration_is_there(tmp_path: Path) -> None:
    script = f"(sleep 0.1; echo ready > written) & {until_in_shell('test -s written')}; cat written"
    done = subprocess.run(["sh", "-c", script], cwd=tmp_path, capture_output=True, text=True, check=True)
    assert done.stdout == "ready\n"


def test_a_container_that_gets_no_configuration_fails(tmp_path: Path) -> None:
    """Its looks are made to take no time here."""
    script = f"sleep() {{ :; }}; {until_in_shell('test -s written')}; echo went on"
    done = subprocess.run(["sh", "-c", script], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (1, "")
