"""The probe image is a floating tag, so each run records and compares the digest that its nodes ran."""

import gzip
import json
import shutil
from unittest.mock import ANY, Mock

import pytest

from meshproof.analysis.drift.compare import compare
from meshproof.probes.observers import inventory
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.reporting.model import Compliance
from meshproof.reporting.status import header_fields
from meshproof.storage.facts import facts_file
from tests.cases.replays import replay_in_process
from tests.paths import ROOT
from tests.unit.analysis.test_drift import edited, recorded

OLD, NEW = "sha256:" + "a" * 64, "sha256:" + "b" * 64
REGION, NODE = "us-east-1", "us-east-1-node-1"


def pod(name, **image_ids):
    statuses = [{"name": container, "imageID": image_id} for container, image_id in image_ids.items()]
    return {
        "metadata": {"namespace": "meshproof", "name": name},
        "spec": {"nodeName": NODE, "containers": [{"name": container} for container in image_ids]},
        "status": {"phase": "Running", "containerStatuses": statuses[::-1]},
    }


def observe(*pods):
    def each(requests, *_):
        return [(request, list(pods) if request == (REGION, "pods") else []) for request in requests]

    clusters = Mock(regions=[REGION], each=each, unreachable=(), **{"fleet.plan": recorded().plan})
    probe_set = ProbeSet("run", "meshproof", "", (ProbePod(REGION, NODE, "meshproof", "probe", on_host=False),))
    return inventory.observe_inventory(clusters, probe_set).probe_images


@pytest.mark.parametrize(
    "image_id", [f"docker.io/library/python@{OLD}", f"docker-pullable://python@{OLD}", f"docker://{OLD}", OLD]
)
def test_only_the_digest_of_the_run_s_own_container_is_recorded(image_id):
    assert observe(pod("probe", probe=image_id, sidecar=NEW), pod("other-run", probe=NEW)) == ((REGION, NODE, OLD),)


def test_image_that_is_not_pulled_yet_has_no_digest():
    assert observe(pod("probe", probe="")) == ()


def with_digest(digest):
    return edited(recorded(), "inventory", probe_images=((REGION, NODE, digest),))


def test_another_digest_is_drift():
    (change,) = compare(with_digest(OLD), with_digest(NEW)).changes
    assert (change.category, change.before, change.after) == ("versions", OLD, NEW)
    assert change.subject.endswith(f"{NODE}: probe image")


def test_baseline_without_digests_is_no_drift():
    assert compare(recorded(), with_digest(NEW)).changes == ()


@pytest.mark.slow
def test_report_names_the_digests(tmp_path):
    recording = shutil.copytree(ROOT / "tests/recordings/aws-calico", tmp_path / "recording")
    file = facts_file(recording / "facts", "inventory")
    facts = json.loads(gzip.decompress(file.read_bytes()))
    facts["probe_images"] = [[REGION, NODE, OLD], [REGION, "us-east-1-node-2", NEW]]
    file.write_bytes(gzip.compress(json.dumps(facts).encode()))
    (recording / "manifest.json").unlink()  # it has the checksum of that file
    compliance = Compliance.model_validate(replay_in_process(recording, tmp_path / "reports", exit_code=ANY))
    assert compliance.environment.probe_image_digests == (OLD, NEW)
    assert header_fields(compliance)["Probe image"] == f"{compliance.environment.probe_image} ({OLD}, {NEW})"
