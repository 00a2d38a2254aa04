"""Calls to the Azure CLI from a provisioning step. `az` itself retries throttled requests and polls operations."""

import json
import re
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import takewhile
from typing import Any

from meshproof.concurrency import map_concurrently
from meshproof.provision.errors import ProvisionError
from meshproof.provision.steps import StepContext

_ADVICE = {
    "Subscription '.*' not (found|recognized)|SubscriptionNotFound": (
        "az is not logged in to this subscription; nothing was changed",
        "compare the subscription in the environment file with `az account list`, or run `az login`",
    ),
    "az login|AADSTS|ExpiredAuthenticationToken|InvalidAuthenticationToken": (
        "the Azure credentials are missing, invalid or expired",
        "run `az login`, then run the command again",
    ),
    "AuthorizationFailed": ("permission denied", 'assign the roles of "Provision clusters" in the manual'),
    "SkuNotAvailable|AllocationFailed": (
        "Azure has no capacity for this VM size in this region",
        "try again later, or change provider.machine_type",
    ),
    "QuotaExceeded|LimitReached|exceeding approved": ("an Azure quota is exhausted", "request a quota increase"),
    "TooManyRequests|Throttled": ("Azure is throttling requests", "run the command again later"),
    "Connection aborted|Max retries exceeded|ServiceUnavailable|GatewayTimeout": (
        "no response from Azure",
        "check the network, then run the command again",
    ),
    "VMAgentStatus|OSProvisioningTimedOut": ("a VM does not respond", "restart it, then run the command again"),
    "ERROR|$": ("the command failed", ""),
}
_EXCERPT = 400
PROCESSES = 12


@dataclass(frozen=True)
class Az:
    """The Azure CLI, for one step. Every call names the subscription; the user's default is neither used nor set."""

    subscription: str
    step: StepContext

    def __call__(self, *arguments: str, ignore: str = "") -> Any:
        """Run a command and return its JSON output; None without output, or if the error matches `ignore` (a regex).

        Raises:
            ProvisionError: it failed.
        """
        common = ["--subscription", self.subscription, "--output", "json", "--only-show-errors"]
        result = self.step.run(["az", *arguments, *common], check=False, log_stdout=False)
        if result.returncode == 0:
            return json.loads(result.stdout) if result.stdout.strip() else None
        if ignore and re.search(ignore, result.stderr):
            return None
        # The reason may be anywhere: nested in a deployment's details, or in a traceback (Azure/azure-cli#32952).
        reason, (what, remedy) = next(
            (match[0], advice)
            for codes, advice in _ADVICE.items()
            if (match := re.search(f"({codes}).*", result.stderr))
        )
        command = " ".join(takewhile(lambda word: not word.startswith("-"), arguments))
        raise ProvisionError(what, where=f"az {command}", observed=reason[:_EXCERPT], remedy=remedy)

    def for_each(self, ids: Iterable[str], *arguments: str) -> list[Any]:
        """Run a command for each resource id, concurrently, and return the outputs in order.

        Each id gets its own process. Given several --ids, az exits with 0 if only some fail, and 2.91 sporadically
        fails one with "url parameter resourceGroupName is required".
        """
        results = map_concurrently(lambda resource: self(*arguments, "--ids", resource), ids, limit=PROCESSES)
        return [result for _, result in results]
