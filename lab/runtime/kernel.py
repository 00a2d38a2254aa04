"""Run batches of `ip`, `bridge`, `tc` and `nft` commands in a network namespace.

One process per batch is cheaper than importing a netlink library. All functions block.
"""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import count

from meshproof.lab.runtime import netns

_PRIORITIES = count()


class KernelError(Exception):
    """A network configuration command failed."""


def ip(namespace: str, commands: Iterable[str]) -> None:
    """Run `ip` commands in order. Raises KernelError at the first failure."""
    _batch("ip", namespace, commands)


def tc(namespace: str, commands: Iterable[str]) -> None:
    """Run `tc` commands in order. Raises KernelError at the first failure."""
    _batch("tc", namespace, commands)


def delete_if_present(program: str, namespace: str, commands: Iterable[str]) -> None:
    """Run `ip` or `bridge` deletions, ignoring errors: an entry may have disappeared with its device."""
    subprocess.run(
        [program, "-n", namespace, "-force", "-batch", "-"], input=_script(commands), capture_output=True, text=True
    )


def load_rules(namespace: str, table: str, rules: str) -> None:
    """Atomically replace one nftables table, such as "ip calico". Raises KernelError."""
    load_tables(namespace, {table: rules})


def load_tables(namespace: str, tables: Mapping[str, str]) -> None:
    """Atomically replace nftables tables, given as {"FAMILY NAME": definition}. Raises KernelError."""
    # Declare each table first, so that the deletion succeeds if it does not exist.
    script = "".join(f"table {table}\ndelete table {table}\n{rules}" for table, rules in tables.items())
    # The new filter chains hook in after the old ones, so that one of the two applies to a packet in transit.
    script = script.replace(" priority filter\n", f" priority {next(_PRIORITIES)}\n")
    result = _nft(namespace, "-f", "-", script=script)
    if result.returncode:
        raise KernelError(f"in {namespace}: cannot load table {', '.join(tables)}: {' '.join(result.stderr.split())}")


def has_table(namespace: str, table: str) -> bool:
    """Return whether the nftables table "FAMILY NAME" exists."""
    try:
        return _nft(namespace, "list", "table", *table.split()).returncode == 0
    except KernelError:
        return False


def _nft(namespace: str, *arguments: str, script: str = "") -> subprocess.CompletedProcess[str]:
    """Run `nft`, which has no namespace option, after setns(2); that is cheaper than `nsenter`."""
    try:
        with netns.inside(namespace):
            return subprocess.run(["nft", *arguments], input=script, capture_output=True, text=True)
    except FileNotFoundError as error:
        raise KernelError(f"in {namespace}: cannot run nft {' '.join(arguments)}: {error}") from error


def _batch(program: str, namespace: str, commands: Iterable[str]) -> None:
    batch = tuple(commands)
    if not batch:
        return
    argv = [program, "-n", namespace, "-batch", "-"]
    result = subprocess.run(argv, input=_script(batch), capture_output=True, text=True)
    if result.returncode:
        raise KernelError(f"in {namespace}: {_describe_failure(program, batch, result.stderr)}")


def _script(commands: Iterable[str]) -> str:
    return "".join(f"{command}\n" for command in commands)


def _describe_failure(program: str, batch: Sequence[str], stderr: str) -> str:
    # iproute2 reports the failing line of stdin as "Command failed -:7".
    failed = re.search(r"^Command failed -:(\d+)", stderr, re.MULTILINE)
    command = f"{program} {batch[int(failed[1]) - 1]}" if failed else f"{program} -batch"
    reason = " ".join(line for line in stderr.splitlines() if not line.startswith("Command failed"))
    return f"`{command}` failed: {reason or 'no reason given'}"


def schedule_first() -> None:
    """Raise this process's priority if permitted. Like the kernel, a packet relay must not wait for a time slice."""
    try:
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    except PermissionError:
        with suppress(PermissionError):
            os.nice(-20)
