"""A failed health request is repeated once, and both results are kept."""

from datetime import UTC, datetime
from unittest.mock import Mock

import pytest

from meshproof.probes.database.https import HttpsResponse, probe_health


@pytest.mark.parametrize(
    ("statuses", "expected"),
    [
        ([200], "200"),
        ([None, 200], "200 (first attempt: no response: timed out)"),
        ([503, 503], "HTTP 503, twice"),
    ],
)
def test_failure_is_repeated_once(statuses, expected):
    replies = [HttpsResponse(status, b"", "" if status else "timed out", datetime.now(UTC)) for status in statuses]
    (response,) = probe_health(Mock(side_effect=replies), [Mock()], ["/health"])
    assert response.describe() == expected
