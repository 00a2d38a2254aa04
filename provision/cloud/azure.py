"""Azure itself, asked what it says of its networks by `az`, the command line tool that people are logged in with."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from typing import Any

from provision.errors import ProvisionError

LISTED = ("vnet", "nsg", "nic", "public-ip")
"""What az lists for a whole subscription. Route tables it does not; those that subnets name are asked for by id."""

PATIENCE = timedelta(seconds=120)
"""How long one command may take; on a busy machine az needs seconds only to start."""

RENAMED = {
    "enableIpForwarding": "enableIPForwarding",
    "privateIpAddress": "privateIPAddress",
    "publicIpAddress": "publicIPAddress",
}
"""Fields as az before 2.46 calls them, and what they are called since."""


def ask_azure(subscription: str = "") -> dict[str, list[Any]]:
    """All that there is of each of `azure_answers.KINDS` in the subscription, by default az's. Nothing is changed.

    Raises:
        ProvisionError: there is no az, nobody is logged in, the rights do not suffice, or Azure does not answer.
    """
    scope = ("--subscription", subscription) if subscription else ()
    with ThreadPoolExecutor(max_workers=len(LISTED), thread_name_prefix="az") as pool:
        found = dict(zip(LISTED, pool.map(lambda kind: _ask(kind, "list", *scope), LISTED), strict=True))
    subnets = (subnet for vnet in found["vnet"] for subnet in vnet["subnets"])
    tables = sorted({subnet["routeTable"]["id"] for subnet in subnets if subnet.get("routeTable")})
    return {**found, "route-table": _route_tables(tables) if tables else []}


def _route_tables(ids: list[str]) -> list[Any]:
    """`az ... show --ids` exits with 0 when only some of the ids fail, and leaves those out."""
    found = [table for table in _ask("route-table", "show", "--ids", *ids) if table]
    returned = {table["id"].lower() for table in found}
    if missing := [each for each in ids if each.lower() not in returned]:
        raise ProvisionError(
            "a route table could not be read",
            where="az network route-table show",
            observed=f"no answer for {', '.join(missing)}",
            remedy="see that whoever is logged in has the role Reader on that route table",
        )
    return found


def _ask(kind: str, *question: str) -> list[Any]:
    where = f"az network {kind} {question[0]}"
    try:
        code, answer, complaint = _run(["az", "network", kind, *question, "--output", "json", "--only-show-errors"])
    except OSError as error:
        raise ProvisionError(
            f"az cannot be run: {error.strerror}",
            where=where,
            remedy="install the Azure CLI, or let another machine write a file for underlay.cloud_facts",
        ) from None
    except subprocess.TimeoutExpired:
        raise ProvisionError(
            f"Azure has not answered within {PATIENCE.total_seconds():.0f} s", where=where, cause="no way there"
        ) from None
    if code and "az login" in complaint:
        raise ProvisionError("nobody is logged in to Azure", where=where, observed=complaint, remedy="run `az login`")
    if code:
        raise ProvisionError(
            "Azure refuses, or cannot be reached",
            where=where,
            observed=complaint or f"exit code {code}",
            remedy="see that whoever is logged in has the role Reader in the subscription",
        )
    try:
        found = json.loads(answer, object_hook=lambda item: {RENAMED.get(key, key): item[key] for key in item})
    except ValueError as error:
        raise ProvisionError("az has not written JSON", where=where, observed=str(error)) from error
    return found if isinstance(found, list) else [found]


def _run(command: list[str]) -> tuple[int, str, str]:
    """Exit code and both outputs. az is a script that starts another program, so in time all of them are ended."""
    with subprocess.Popen(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env={**os.environ, "AZURE_CORE_DISABLE_CONCURRENT_IDS": "true"},  # see `provision.cloud.az.Az.each`
        text=True,
        start_new_session=True,
    ) as process:
        try:
            answer, complaint = process.communicate(timeout=PATIENCE.total_seconds())
        except BaseException:
            with suppress(ProcessLookupError, PermissionError):  # macOS: EPERM if only zombies are left
                os.killpg(process.pid, signal.SIGKILL)
            raise
    return process.returncode, answer, complaint.strip()
