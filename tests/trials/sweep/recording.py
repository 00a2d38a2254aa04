"""A pytest plugin that records the API responses of a run of the suites, with `--responses DIR`."""

import pickle
import re
import shutil
from collections.abc import Generator
from copy import deepcopy
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from meshproof.fixtures.environment import current_fleet, live_source
from meshproof.fixtures.facts import check_of
from meshproof.fixtures.requirements import is_disruptive, requirement_of
from meshproof.fixtures.run import RUN
from meshproof.judge.checks import Check
from meshproof.model.fleet import Fleet
from meshproof.probes.observers.observer import observe
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbeSet
from meshproof.storage.serialization import from_json, to_json
from tests.trials.sweep.transport import InjectionPoint, Responses, SweepTransport

FILE = "recording.pickle"
TEARDOWN = re.compile(r'^DELETE |"op": "stop"')
"""Matches the requests after which an observer's pods, Services or captures are gone, and recording must end."""


@dataclass
class SweepRecording:
    """The checks, facts and API responses of one run of the suites, for replays with injected failures.

    Attributes:
        checks: the applicable checks.
        facts: the observed facts, by fact family.
        responses: the recorded API and exec responses, by fact family.
        live: the facts after each injected failure, for a family that uses streams, because TLS cannot be replayed.
    """

    fleet: Fleet
    run_id: str
    probe_set: ProbeSet
    checks: list[Check] = field(default_factory=list)
    facts: dict[str, Any] = field(default_factory=dict)
    responses: dict[str, Responses] = field(default_factory=dict)
    live: dict[str, dict[InjectionPoint, Any]] = field(default_factory=dict)

    def observe(self, family: str, clusters: Clusters, transport: SweepTransport) -> Any:
        """Run a fact family's observer through `transport`; return its facts, or the exception that it raised."""
        with transport.installed():
            try:
                return observe(family, clusters, self.probe_set)
            except Exception as error:
                return error

    def record(self, family: str, clusters: Clusters) -> Any:
        """Gather and return one kind of facts (`family`), and record the responses to its requests.

        Each request is then failed in turn, to record also the requests that are sent only after a failure, unless the
        gathering deletes or stops something. If it uses streams, the facts after each failure are recorded instead.
        """
        first = SweepTransport({}, self.run_id, "all")
        facts = self.observe(family, clusters, first)
        if isinstance(facts, Exception):
            raise facts
        if any(request.kind == "stream" for request in first.counts):
            points = (InjectionPoint(request, name) for request in first.counts for name in request.failures)
            self.live[family] = {
                point: self.observe(family, clusters, SweepTransport({}, self.run_id, "all", point)) for point in points
            }
            return facts
        self.responses[family] = first.responses
        torn_down = any(TEARDOWN.search(request.content) for request in first.counts)
        for request in () if torn_down else first.counts:
            self.observe(
                family, clusters, SweepTransport(first.responses, self.run_id, "new", InjectionPoint(request, "error"))
            )
        return facts


_RECORDING = pytest.StashKey[SweepRecording]()


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the pytest options --responses and --family."""
    parser.addoption("--responses", type=Path, metavar="DIR", help="where to write the recording; it holds keys")
    parser.addoption("--family", action="append", help="keep responses for this family only, and facts for the others")


def pytest_configure(config: pytest.Config) -> None:
    """Turn off the prefetching of facts: the transport intercepts the whole process, so observers must not overlap."""
    no_prefetch = patch("meshproof.fixtures.environment.needed_families", return_value=frozenset())
    no_prefetch.start()
    config.add_cleanup(no_prefetch.stop)


def pytest_collection_modifyitems(items: list[Any]) -> None:
    """Deselect the checks that are disruptive or need a live environment: they make requests of their own."""
    items[:] = [item for item in items if not check_of(item).needs_live_environment and not is_disruptive(item)]


def pytest_runtest_call(item: Any) -> None:
    """Record a check that applies to this environment."""
    item.config.stash[_RECORDING].checks.append(Check(item.function, {"requirement": (requirement_of(item),)}))


@pytest.hookimpl(wrapper=True)
def pytest_runtestloop(session: pytest.Session) -> Generator[None, object, object]:
    """Record the facts and API responses of each fact family that a check reads, and write them to --responses."""
    config, folder = session.config, session.config.option.responses
    run, fleet, source = config.stash[RUN], current_fleet(config), live_source(config)
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    recording = config.stash[_RECORDING] = SweepRecording(_detached(fleet, folder), run.id, source.probe_set(run))
    unrecorded = source.observe
    recording.facts["networks"] = unrecorded("networks", run, fleet)

    def recorded(family: str, *_: object) -> object:
        if family != "networks" and family in (config.option.family or [family]):
            facts = recording.record(family, source.clusters(run, fleet))
        else:
            facts = unrecorded(family, run, fleet)
        recording.facts[family] = deepcopy(facts)  # checks attach their caches to facts
        return facts

    with patch.object(source, "observe", recorded):
        result = yield
    (folder / FILE).write_bytes(pickle.dumps(recording))
    return result


def _detached(fleet: Fleet, folder: Path) -> Fleet:
    """Return the fleet with copies of its kubeconfigs and certificates, so that replays outlive the lab."""
    text = to_json(fleet)
    for number, path in enumerate(set(re.findall(rf'"({re.escape(str(fleet.state_dir))}/[^"]+)"', text))):
        if Path(path).is_file():
            text = text.replace(f'"{path}"', f'"{shutil.copy(path, folder / str(number))}"')
    return from_json(Fleet, text)
