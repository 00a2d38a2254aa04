"""A pytest plugin that counts a run's API requests and probes, and writes them as JSON beside this file.

`make bench` loads a copy of it from a temporary folder.
"""

import json
from pathlib import Path
from pkgutil import resolve_name
from unittest.mock import patch

requests, probes, repeated = [], [], []


def count_probes(operation):
    """Return the number of ports, targets or queries of an operation, however many packets each one takes."""
    if operation["op"] == "port_scan":
        return sum(last - first + 1 for first, last in operation["ports"])
    batches = operation.get("batches", [operation])
    return sum(len(batch.get(key, ())) for batch in batches for key in ("targets", "queries", "names"))


def _count_request(send, *arguments, **options):
    requests.append(1)
    return send(*arguments, **options)


def _count_agent_request(frame, request):
    probes.extend(map(count_probes, json.loads(request)["operations"]))
    return frame(request)


def _count_repetition(repeat, *arguments):
    before = sum(probes)
    repeat(*arguments)
    repeated.append(sum(probes) - before)


WRAPPERS = {
    "meshproof.kube.transport.Transport.request": _count_request,
    "meshproof.kube.transport.Transport.open_stream": _count_request,
    "meshproof.probes.runtime.agent_client.framed": _count_agent_request,
    "meshproof.gathering.cache.Prefetch._repeat": _count_repetition,
}


def _wrap(name, wrapper):
    original = resolve_name(name)
    patch(name, lambda *arguments, **options: wrapper(original, *arguments, **options)).start()


def pytest_configure():
    for name, wrapper in WRAPPERS.items():
        _wrap(name, wrapper)


def pytest_unconfigure():
    counts = {"requests": len(requests), "probes": sum(probes), "repeated": sum(repeated)}
    Path(__file__).with_suffix(".json").write_text(json.dumps(counts))
