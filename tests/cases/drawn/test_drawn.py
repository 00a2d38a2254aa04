"""Replay trials of `make draw`, and judge them by the same properties. A folder is PROFILE/FAILURE."""

import re
from pathlib import Path

import pytest

from meshproof.reporting.terminal import SCREEN_COLUMNS, format_summary
from tests.cases.replays import replay_in_process
from tests.cases.stored_causes import NAMES, assert_stored_causes
from tests.cases.whole_replay import WholeReplay
from tests.trials.properties import FILE, broken_properties, read_trial

RECORDINGS = sorted(path.parent for path in Path(__file__).parent.glob(f"*/*/{FILE}"))

SCREENS = {
    "admission-refuses": (
        "Not observed all 2 nodes of us-east-1: namespace meshproof refused the pod: ValidatingAdmissionPolicy "
        "'admission-refuses' with binding 'admission-refuses' denied request: every pod needs the label team "
        "next step Set what the policy requires (probes.labels,"
    ),
    "drop-tcp-10250-node-2": "through the kubelet of us-east-1-node-2 (no answer within 10 s) next step Check that",
    "freeze-etcd-node-1": "next step Check the API server of us-east-1 and its etcd",
    "delete-deployments-calico-typha": "no New database pods cannot open a required connection",
    "delete-secrets-bgp-secrets": "BGP state Connect also at us-east-1-node-1 -> us-east-2-node-1 (10.1.1.10); at",
    "refuse-udp-53-coredns-node-2+drop-ipencap-input-node-1": "traced request dropped in the network between",
    "delete-secrets-remote-cluster-secret-cluster-us-west-1": "not found: remote-cluster-secret-cluster-us-west-1",
    "delete-statefulsets-cockroachdb": "us-east-1/cockroachdb: not found, nor a StatefulSet for them",
    "refuse-tcp-2379-clustermesh-apiserver-node-2": "(refused); Ready: clustermesh-apiserver-",
    "drop-tcp-2379-clustermesh-apiserver-node-2": "It looks the same if eastus/clustermesh-apiserver-",
}
"""By failure, a part of the last screen."""


@pytest.mark.parametrize("recording", RECORDINGS, ids=lambda path: f"{path.parent.name}/{path.name}")
def test_all_properties_hold(recording, tmp_path):
    report = WholeReplay(recording, tmp_path).compliance()
    lines = format_summary(report, "report", "", SCREEN_COLUMNS, lambda text, **_: text)

    assert broken_properties(read_trial(recording, report)) == [], "\n".join(lines)
    screen = " ".join(" ".join(lines).split())
    assert SCREENS.get(recording.name, "") in screen
    assert not re.search("unknown hop|after the request was seen| or in the network .* or on node", screen)
    if report.obstacles and not report.has_failing_violation:
        labels = [line.split("  ")[0] for line in lines[-1 - lines[::-1].index("") :][2:]]
        assert list(filter(None, labels)) == ["Not observed", "Report"]
    assert_stored_causes(NAMES[recording.resolve()], report)


@pytest.mark.parametrize(("how", "region"), [("drop", "us-east-2"), ("refuse", "us-west-1")])
def test_a_member_that_drops_or_refuses_sql_is_not_counted(how, region, tmp_path):
    recording = Path(__file__).parent / f"aws-calico/{how}-tcp-26257-cockroachdb-node-2"
    report = replay_in_process(recording, tmp_path)

    assert f"2 of 3 members accept SQL; {region}/cockroachdb-0 is unavailable to SQL clients" in report["database"]
    assert "3 of 3 members" not in str(report)
