"""How a node is started is read out of whatever way its command is written in; a join list is held against the plan."""

from dataclasses import replace

import pytest

from analysis.core.verdict import Outcome
from analysis.facts import COCKROACHDB
from analysis.formation.join_list import join_variables, judge_join_lists, read_start, store_volumes
from analysis.parsers.shell import commands
from lab.topology import aws_calico
from tests.unit.analysis.formation.database_world import at, change, cockroachdb, command, join_list, workloads


@pytest.fixture
def plan():
    return aws_calico("demo", engine=COCKROACHDB).plan


def judge(plan, words, region="us-east-2"):
    held = change(workloads(plan), "stateful_sets", lambda found: replace(found, command=tuple(words)), at(region))
    return judge_join_lists(plan, held, cockroachdb(plan))


@pytest.mark.parametrize(
    "words",
    [
        ["/cockroach/cockroach", "start", "--join=a,b", "--join", "c", "--insecure"],
        ["start", "--insecure", "--join", "a,b", "--join=c"],
        ["start", "--insecure", "-j", "a,b", "-j=c"],
        ["/bin/bash", "-ecx", "exec /cockroach/cockroach start --join a,b --join=c --insecure"],
        ["sh", "-c", "set -e\ncd / && exec cockroach start \\\n  --join a,b \\\n  --join='c' --insecure; echo done"],
        ["sh", "-c", '# the start\n(cockroach start --join "a,b" --join c --insecure) || exit 1'],
        ["bash", "-e", "-c", "test -f x || cockroach start --join a,b --join c --insecure 2>&1 | cat"],
    ],
)
def test_a_start_is_found_however_it_is_written(words):
    start = read_start(words)
    assert start.verb == "start"
    assert start.values("--join") == ["a,b", "c"]
    assert start.values("--insecure") == [""]


def test_substitutions_stay_as_they_are_written():
    script = (
        "cockroach start --advertise-host $(hostname -f) --cache $(expr $(free) / 4)MiB --locality region=${R:-a b}"
    )
    start = read_start(["/bin/sh", "-c", f"{script} --attrs `date +%s`"])
    assert start.flags == (
        ("--advertise-host", "$(hostname -f)"),
        ("--cache", "$(expr $(free) / 4)MiB"),
        ("--locality", "region=${R:-a b}"),
        ("--attrs", "`date +%s`"),
    )


@pytest.mark.parametrize("words", [[], ["sleep", "infinity"], ["/bin/sh", "-c"], ["sh", "-c", "echo cockroach"]])
def test_what_starts_no_node_is_no_start(words):
    assert read_start(words) is None


@pytest.mark.parametrize("script", ["echo $(date", "echo `date", "echo ${x", "echo 'x"])
def test_a_script_without_its_end_cannot_be_read(plan, script):
    with pytest.raises(ValueError):
        commands(["sh", "-c", script])
    assert judge(plan, ["sh", "-c", script]).outcome is Outcome.INCONCLUSIVE


def test_an_escaped_quotation_is_none():
    assert commands(["sh", "-c", r"echo it\'s \$x; echo y"]) == [["echo", "it's", "$x"], ["echo", "y"]]


@pytest.mark.parametrize("suffix", ["", ":26257", ".svc.cluster.local", ".svc.cluster.local:26257", ".svc"])
def test_names_may_be_short_or_full(plan, suffix):
    names = ",".join(name + suffix for name in join_list(plan).split(","))
    assert judge(plan, command(names, "us-east-2")).outcome is Outcome.MET


def test_names_that_are_made_when_the_pod_starts_cannot_be_judged(plan):
    names = join_list(plan).replace("cockroachdb-0", "${STATEFULSET_NAME}-0")
    assert judge(plan, command(names, "us-east-2")).outcome is Outcome.INCONCLUSIVE


def test_a_misspelt_region_is_told_with_what_was_meant(plan):
    verdict = judge(plan, command(join_list(plan).replace("us-west-1", "us-wst-1"), "us-east-2"))
    assert verdict.outcome is Outcome.VIOLATED
    wrong, missing = verdict.findings
    assert wrong.subject == "us-east-2: StatefulSet cockroachdb"
    assert (
        "cockroachdb-0.cockroachdb.us-wst-1 is no node of the plan, "
        "did you mean 'cockroachdb-0.cockroachdb.us-west-1'?" in wrong.observed
    )
    assert missing.observed.startswith("cockroachdb-0.cockroachdb.us-west-1, ")
    assert "--join cockroachdb-0.cockroachdb.us-east-1," in verdict.remedy


def test_a_list_that_was_not_extended_is_told(plan):
    short = ",".join(name for name in join_list(plan).split(",") if "us-west-1" not in name)
    (missing,) = judge(plan, command(short, "us-east-2")).findings
    assert missing.observed.endswith("missing")


@pytest.mark.parametrize(
    ("words", "observed"),
    [
        (["cockroach", "start", "--insecure"], "it has none"),
        (["cockroach", "start-single-node", "--insecure"], "joins nobody"),
        (["cockroach", "start", "--join", "cockroachdb-0.cockroachdb.us-east-1:26258"], "another port than 26257"),
    ],
)
def test_other_ways_to_join_nobody_are_told(plan, words, observed):
    verdict = judge(plan, words)
    assert verdict.outcome is Outcome.VIOLATED
    assert observed in verdict.findings[0].observed


def test_a_command_that_says_nothing_leaves_the_question_open(plan):
    verdict = judge(plan, [])
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "none (image cockroachdb/cockroach:v23.2.5)" in verdict.observed


def test_a_region_without_its_stateful_set_leaves_the_question_open(plan):
    held = change(workloads(plan), "stateful_sets", lambda found: None, at("us-east-2"))
    assert judge_join_lists(plan, held, cockroachdb(plan)).outcome is Outcome.INCONCLUSIVE


def test_one_node_of_a_region_is_too_few(plan):
    assert judge(plan, command(",".join(join_list(plan).split(",")[:-2]), "us-east-2")).outcome is Outcome.VIOLATED


@pytest.mark.parametrize(
    ("words", "outcome"),
    [
        (["start", "--join=$(PEERS)"], Outcome.MET),
        (["/cockroach/cockroach.sh", "shell", "-ecx", "cockroach start --join=${PEERS} --attrs=$SECRET"], Outcome.MET),
        (["tini", "--", "sh", "-c", "cockroach start --join $PEERS"], Outcome.MET),
        (["start", "--join=$PEERS"], Outcome.INCONCLUSIVE),
        (["sh", "-c", "PEERS=other; cockroach start --join $PEERS"], Outcome.INCONCLUSIVE),
    ],
)
def test_variables_of_the_join_list(plan, words, outcome):
    variables = join_variables(words, {"PEERS": join_list(plan), "SECRET": "hidden"})
    assert "SECRET" not in dict(variables)
    held = change(workloads(plan), "stateful_sets", lambda one: replace(one, command=tuple(words), variables=variables))
    assert judge_join_lists(plan, held, cockroachdb(plan)).outcome is outcome


@pytest.mark.parametrize(
    ("flags", "volumes"),
    [
        ([], {"data"}),
        (["--store=attrs=ssd,path=/mnt/a,size=90%", "-s", "cockroach-data"], {"data", "extra"}),
        (["--store=$(DIR)", "--store=/mnt"], set()),
    ],
)
def test_the_volumes_of_the_stores(plan, flags, volumes):
    mounts = (("data", "/cockroach/cockroach-data/"), ("logs", "/cockroach/cockroach-data/logs"), ("extra", "/mnt"))
    assert store_volumes(replace(workloads(plan).stateful_sets[0], command=("start", *flags), mounts=mounts)) == volumes
