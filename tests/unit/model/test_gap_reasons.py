"""The reason of a gap comes from the type of the error, and reaches the finding."""

import pytest

from meshproof.kube.errors import AdmissionError, ApiError, ExecFailed
from meshproof.model.facts import Gap
from meshproof.model.facts.findings import gap_findings
from meshproof.model.verdict import GapReason
from meshproof.storage.facts import read_failure, write_failure
from meshproof.storage.serialization import from_json, to_json

DENIED = ApiError("east", "GET /", 403, "denied")


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (DENIED, GapReason.FORBIDDEN),
        (Gap.of("east", "probe pods", DENIED).as_error("no probe pod: "), GapReason.FORBIDDEN),
        (ExecFailed("could not observe: anything"), None),
        (ApiError("east", "GET /", 404, "a webhook returned 403: denied"), None),
        (AdmissionError(str(DENIED), "set probes.labels"), None),
        (ValueError(str(DENIED)), None),
    ],
)
def test_reason_survives_storage(tmp_path, error, reason):
    (finding,) = gap_findings([from_json(Gap, to_json(Gap.of("east", "nodes", error)))])
    assert (finding.observed, finding.reason) == (str(error), reason)
    write_failure(tmp_path / "dns.failed", "no facts", error)
    assert read_failure(tmp_path / "dns.failed").gap_reason is reason


def test_loads_gap_without_a_reason():
    assert from_json(Gap, '{"region": "", "subject": "a", "error": "b"}') == Gap("", "a", "b")
