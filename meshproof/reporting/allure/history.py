"""Derive Allure 3's history file from earlier run folders.

Allure's own file gains an entry per build, dated at build time: it would repeat rebuilt runs and omit unbuilt ones.
"""

import hashlib
import json
from contextlib import suppress
from typing import Any

from meshproof.reporting.allure.results import allure_tests
from meshproof.reporting.loader import COMPLIANCE_JSON, FinishedRun
from meshproof.reporting.model import Compliance

MAX_RUNS = 30


def render_history(run: FinishedRun) -> str:
    """Return one JSON line per earlier run of the environment in the same directory, oldest first.

    Live runs and replays have separate histories. Unreadable runs are left out.
    """
    earlier = {}
    for path in run.folder.parent.glob(f"*/{COMPLIANCE_JSON}"):
        with suppress(OSError, ValueError):
            other = Compliance.model_validate_json(path.read_bytes())
            if _series(other) == _series(run.compliance) and other.run.start < run.compliance.run.start:
                earlier[other.run.start, other.run.id] = json.dumps(_data_point(other))
    return "".join(f"{earlier[key]}\n" for key in sorted(earlier)[-MAX_RUNS:])


def _series(compliance: Compliance) -> tuple[str, bool]:
    return compliance.environment.name, compliance.run.replay_of is None


def _data_point(compliance: Compliance) -> dict[str, Any]:
    results = {}
    for test in allure_tests(compliance):
        history_id = f"{_md5(test.testCaseId)}.{_md5('')}"  # Allure 3 hashes the test case and its parameters
        results[history_id] = {
            **{key: getattr(test, key) for key in ("name", "fullName", "status", "start", "stop")},
            **({"message": test.statusDetails.message} if test.statusDetails.message else {}),
            "labels": [vars(label) for label in test.labels],
            "id": _md5(test.uuid),
            "historyId": history_id,
            "duration": test.stop - test.start,
            "environment": "default",
        }
    return {
        "uuid": compliance.run.id,
        "name": compliance.run.id,
        "timestamp": int(compliance.run.start.timestamp() * 1000),
        "knownTestCaseIds": [history_id.partition(".")[0] for history_id in results],
        "testResults": results,
        "metrics": {},
    }


def _md5(text: str) -> str:
    return hashlib.md5(text.encode(), usedforsecurity=False).hexdigest()
