"""Files of facts: lossless, plain JSON rows, reproducible and redacted."""

import gzip
import json
import os
from dataclasses import fields, replace
from ipaddress import IPv4Address

import pytest

from meshproof.model.facts import (
    Enforcement,
    FlowTrial,
    Gap,
    Probe,
    ProbeMode,
    ProbeOutcome,
    ProbeProtocol,
    ReachabilityMatrix,
    Sampling,
)
from meshproof.model.facts.operation import Operation, OperationResult, OperationType
from meshproof.model.facts.outage import PodTermination, ReadinessSample, RouteSample
from meshproof.storage.facts import facts_file, read_facts, read_outages, write_facts
from tests.unit.analysis.survival.outage_samples import outage
from tests.unit.analysis.world import healthy_world

WORLD = healthy_world(regions=2, nodes=2)
PROBES = (
    Probe(0, 1, ProbeProtocol.ICMP, 0, ProbeOutcome.OPEN, 0.000412, ttl=62),
    Probe(1, 0, ProbeProtocol.TCP, 20257, ProbeOutcome.OPEN, 0.5, IPv4Address("10.0.0.1")),
    Probe(1, 2, ProbeProtocol.UDP, 20257, ProbeOutcome.DROPPED, detail='no answer, said "it"\n'),
)


TRIALS = (
    FlowTrial(0, 1, "TCP", 26257, ProbeOutcome.OPEN, received=True),
    FlowTrial(
        1, 0, "UDP", 8080, ProbeOutcome.DROPPED, ProbeMode.LABELLED_LATER, received=False, control=True, detail="after"
    ),
    FlowTrial(1, 2, "ICMP", 0, ProbeOutcome.PROHIBITED),
)


OPERATION = Operation(
    number=7, client=3, region="west", op_type=OperationType.COMPARE_AND_SET, key="r", value=(3, 20), output=(),
    invoked=0.1, completed=0.30000000000000004, result=OperationResult.UNKNOWN, code="57P01", message='said "no"\n',
    node="n1", stale=True, attempt=2, retry_of=5,
)  # fmt: skip
READ = replace(OPERATION, number=8, op_type=OperationType.READ_LEDGER, value=(), output=(5, 6, 7, 2, -4), retry_of=None)


OUTAGE = replace(
    outage(interval=5.0),
    routes=(RouteSample(1.5, "east", "west", 4),),
    readiness=(
        ReadinessSample(1.0, "east", "cockroachdb-0", None),
        ReadinessSample(2.0, "east", "cockroachdb-0", True, "primary"),
    ),
    ends=(PodTermination("east", "cockroachdb-0", None, None, 60.0),),
    gaps=(Gap("east", "clients", "crashed", ("operations",)),),
)


MATRIX = replace(WORLD.reachability, probes=PROBES, sampling=Sampling("run", 6, 12, 132))
FACTS = {field.name: getattr(WORLD, field.name) for field in fields(WORLD)} | {
    "reachability": MATRIX,
    "enforcement": Enforcement(participants=(), trials=TRIALS),
    "outage-pods": replace(OUTAGE, rereads=(OPERATION, READ)),
}


@pytest.fixture
def matrix_file(tmp_path):
    write_facts(path := facts_file(tmp_path, "reachability"), MATRIX)
    return path


@pytest.mark.parametrize("name", FACTS)
def test_round_trip(tmp_path, name):
    write_facts(path := facts_file(tmp_path, name), FACTS[name])
    assert read_facts(path, type(FACTS[name])) == FACTS[name]


def test_a_compressed_file_has_one_json_object_per_probe(matrix_file):
    rows = json.loads(gzip.decompress(matrix_file.read_bytes()))["probes"]
    assert [(row["protocol"], row["outcome"]) for row in rows] == [
        ("icmp", "open"),
        ("tcp", "open"),
        ("udp", "dropped"),
    ]


def test_a_file_is_parsed_once(matrix_file):
    assert read_facts(matrix_file, ReachabilityMatrix) is read_facts(matrix_file, ReachabilityMatrix)


def test_a_replacement_with_the_same_size_and_time_is_parsed(tmp_path):
    path = facts_file(tmp_path, "gap")
    for region in ("east", "west"):
        write_facts(path, Gap(region, "exec", "failed"))
        os.utime(path, (0, 0))
        assert read_facts(path, Gap).region == region


def test_the_gzip_header_has_no_file_name_or_timestamp(matrix_file):
    assert matrix_file.read_bytes()[3:8] == bytes(5)  # FLG and MTIME, RFC 1952


def test_credentials_are_redacted_before_compression(matrix_file):
    write_facts(matrix_file, replace(MATRIX, gaps=(Gap("east", "exec", "postgresql://app:S3cr3t-value@db/x"),)))
    assert read_facts(matrix_file, ReachabilityMatrix).gaps[0].error == "postgresql://app:REDACTED@db/x"


@pytest.mark.parametrize(
    "damage",
    [
        lambda data: data[:-20],
        lambda data: data[:10] + b"\xff" + data[11:],
        gzip.decompress,
        lambda data: gzip.compress(gzip.decompress(data).replace(b"dropped", b"gone")),
    ],
    ids=["truncated", "corrupt", "uncompressed", "unknown outcome"],
)
def test_a_damaged_file_is_rejected(matrix_file, damage):
    matrix_file.write_bytes(damage(matrix_file.read_bytes()))
    with pytest.raises(ValueError, match=r"invalid gzip data|outcome"):
        read_facts(matrix_file, ReachabilityMatrix)


def test_outages_are_read_in_chronological_order(tmp_path):
    for name, origin in (("a", 2.0), ("b", 1.0)):
        write_facts(facts_file(tmp_path, f"outage-{name}"), replace(OUTAGE, name=name, origin=origin))
    assert [outage.name for outage in read_outages(tmp_path)] == ["b", "a"]
