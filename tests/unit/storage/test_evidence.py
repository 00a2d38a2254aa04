"""Evidence records for files in the run folder."""

from datetime import UTC, datetime

import pytest

from meshproof.storage.evidence import describe_file, folder_name
from meshproof.storage.run_folder import Run


@pytest.mark.parametrize(
    "name", ["two-regions.csv", "two-regions.svg", "dns.json", "two-regions.us-east-1.cockroachdb-0.log"]
)
def test_accepts_outage_file_types(tmp_path, name):
    (tmp_path / name).write_text("content", encoding="utf-8")
    record = describe_file(Run("id", tmp_path, datetime.now(UTC)), tmp_path / name)
    assert record.path == name


def test_node_ids_that_differ_in_punctuation_have_separate_folders():
    assert folder_name("test_it[a->b]") != folder_name("test_it[a-<b]")
