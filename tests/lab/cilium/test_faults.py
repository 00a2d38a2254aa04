"""A sample of `make prove`, with faults that need only the first two regions."""

import pytest


@pytest.mark.changes_lab
def test_faults_are_detected(assert_detected):
    assert_detected("tunnel-map-entry-missing", "global-service-of-one-cluster", "kvstore-foreign-entries")
