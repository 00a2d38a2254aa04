"""A sample of `make prove`, with faults that need only the first two regions."""

import pytest


@pytest.mark.timeout(300)
@pytest.mark.parametrize("name", ["tunnel-map-entry-missing", "flannel-left-behind", "kvstore-foreign-entries"])
def test_fault_is_detected(assert_detected, name):
    assert_detected(name)
