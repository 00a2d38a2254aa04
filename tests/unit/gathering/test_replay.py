"""Recordings include compressed facts, in the copy and in the manifest."""

import pytest

from meshproof.gathering.replay import Recording, RecordingError, record
from meshproof.provision.progress import NoProgress
from meshproof.storage.files import read_bytes
from meshproof.storage.manifest import write_manifest
from meshproof.storage.run_folder import begin_run


@pytest.fixture
def folder(tmp_path, pytestconfig):
    run, folder = begin_run(tmp_path, "unit"), tmp_path / "recording"
    record(run, Recording(pytestconfig.rootpath / "tests/recordings/aws-calico").open(run, NoProgress()), folder)
    write_manifest(folder, run.id, run.started)
    return folder


def test_a_removed_compressed_file_is_detected(folder):
    (folder / "facts/reachability.json.gz").unlink()
    with pytest.raises(RecordingError, match=r"checksum mismatch for facts/reachability\.json\.gz"):
        Recording(folder)


def test_an_uncompressed_outage_is_rejected_rather_than_ignored(folder):
    (folder / "manifest.json").unlink()
    (folder / "facts/outage-pods.json").write_text("{}")
    with pytest.raises(RecordingError, match=r"expected facts/outage-pods\.json\.gz, found outage-pods\.json"):
        Recording(folder)


def test_compresses_all_facts(tmp_path, folder):
    run = begin_run(tmp_path / "other", "unit")
    (run.facts / "routing.json").write_text("{}")
    record(run, Recording(folder).open(begin_run(tmp_path / "third", "unit"), NoProgress()), folder)
    assert {path.name: read_bytes(path) for path in (folder / "facts").iterdir()} == {"routing.json.gz": b"{}"}
