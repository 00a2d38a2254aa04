"""Every recording, replayed whole, has the causes in causes.txt. A change to a rule of diagnosis shows as a diff."""

import os

import pytest

from tests.cases.stored_causes import RECORDINGS, assert_stored_causes, read_sections, store_causes
from tests.cases.whole_replay import WholeReplay

REPLAYED_ELSEWHERE = ("cases/fixes/", "cases/incidents/", "cases/setup/")
"""The tests in these folders replay each of their recordings whole, and `replay` compares the causes."""

REPLAYED = [name for name in RECORDINGS if os.environ.get("UPDATE_VERDICTS") or not name.startswith(REPLAYED_ELSEWHERE)]


@pytest.mark.parametrize("name", REPLAYED)
def test_a_recording_has_its_stored_causes(name, tmp_path):
    compliance = WholeReplay(RECORDINGS[name], tmp_path).compliance()

    store_causes(name, compliance)
    assert_stored_causes(name, compliance)


def test_causes_are_stored_for_exactly_the_recordings():
    assert list(read_sections()) == list(RECORDINGS), "run `make verdicts`"
