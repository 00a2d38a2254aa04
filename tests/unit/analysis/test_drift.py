"""Drift between a recorded run and edited copies of it."""

import json
import re
from dataclasses import replace
from datetime import UTC, datetime
from functools import cache, partial
from ipaddress import IPv4Address, IPv4Network

import pytest

from meshproof.analysis.drift.compare import FAMILIES, Snapshot, compare
from meshproof.analysis.drift.objects import compare_objects
from meshproof.kube.stored import stored_policies
from meshproof.model.facts import Certificate, Gap, PolicyObject, SecretEntry, Tls
from meshproof.model.fleet import Fleet
from meshproof.model.verdict import Outcome
from meshproof.storage.facts import facts_file, read_facts
from meshproof.storage.serialization import from_json, to_json
from tests.paths import ROOT
from tests.unit.analysis.policy.conformance.policy_world import PLAN, policies


@cache
def recorded(profile="aws-calico"):
    folder = ROOT / "tests/recordings" / profile
    paths = {family: facts_file(folder / "facts", family) for family in FAMILIES}
    facts = {family: read_facts(path, FAMILIES[family][0]) for family, path in paths.items() if path.exists()}
    return Snapshot("A", {}, read_facts(folder / "fleet.json", Fleet).plan, facts, {"east": "v1.34.3"})


def edited(run, family, **fields):
    return replace(run, facts=run.facts | {family: replace(run.facts[family], **fields)})


def first_edited(run, family, part, **fields):
    first, *rest = getattr(run.facts[family], part)
    return edited(run, family, **{part: (replace(first, **fields), *rest)})


def changes(before, after):
    return [
        (change.category, change.before, change.after, change.regression) for change in compare(before, after).changes
    ]


@pytest.mark.parametrize("profile", ["aws-calico", "azure-cilium"])
def test_order_is_irrelevant(profile):
    run = other = recorded(profile)
    for family, facts in run.facts.items():
        other = edited(other, family, **{k: v[::-1] for k, v in vars(facts).items() if isinstance(v, tuple)})
    assert compare(run, other).summary == "No drift since A"


def test_new_pod_addresses_and_blocks_are_not_drift():
    run = recorded()
    allocated = re.compile(r"192\.168\.64\.(?!0/18)")
    facts = {k: from_json(type(v), allocated.sub("192.168.99.", to_json(v))) for k, v in run.facts.items()}
    assert changes(run, replace(run, facts=facts)) == []


@pytest.mark.parametrize(
    ("family", "part", "fields", "expected"),
    [
        ("routing", "sessions", {"state": "Active"}, [("sessions", "down", True)]),
        ("routing", "sessions", {"imported": 99, "error": "Hold timer expired"}, []),
        ("federation", "remotes", {"ready": False}, [("sessions", "down", True)]),
        ("inventory", "nodes", {"ready": False}, [("nodes", "down", True)]),
        ("forwarding", "routes", {"kind": "blackhole", "gateways": ()}, [("routes", "blackhole", False)]),
        ("forwarding", "links", {"mtu": 1400}, [("mtu", "1400", True)]),
        ("mtu", "paths", {"largest": 900}, [("mtu", "900", True)]),
        ("mtu", "paths", {"largest": None}, []),
        ("components", "components", {"version": "v9"}, [("versions", "v9", False)]),
    ],
)
def test_changed_fact(family, part, fields, expected):
    found = changes(recorded(), first_edited(recorded(), family, part, **fields))
    assert [(category, after, worse) for category, _, after, worse in found] == expected


def test_lost_route_is_listed_once_for_all_nodes():
    run = recorded()
    kept = [r for r in run.facts["forwarding"].routes if str(r.prefix) != "192.168.64.128/26" or r.kind != "unicast"]
    (change,) = compare(run, edited(run, "forwarding", routes=tuple(kept))).changes
    assert change.subject.endswith("and 2 more: route to 192.168.64.128/26")
    [(gateway, device)] = next(r.gateways for r in run.facts["forwarding"].routes if r not in kept)
    assert (change.before, change.after, change.regression) == (f"via {gateway} dev {device}", "absent", True)


def test_blackhole_for_one_pod_is_drift():
    routes = recorded().facts["forwarding"].routes
    blackhole = replace(routes[0], prefix=IPv4Network("192.168.64.70/32"), kind="blackhole", gateways=())
    after = edited(recorded(), "forwarding", routes=(*routes, blackhole))
    assert changes(recorded(), after) == [("routes", "absent", "blackhole", False)]


def test_unobserved_facts_are_not_reported_as_removed():
    run = recorded()
    first, *rest = run.facts["routing"].sessions

    def with_gap(node):
        return edited(run, "routing", sessions=tuple(rest), gaps=(Gap.of_node(first.region, node, "BGP", "timeout"),))

    for other in (with_gap(first.node), replace(run, facts={}, plan=None)):
        for drift in (compare(run, other), compare(other, run)):
            assert drift.summary == "No drift since A; some facts were not compared"
    assert len(changes(run, with_gap(f"{first.node}0"))) == 1


@pytest.mark.parametrize(
    ("old", "new", "regressions"), [(0.05, 1.9, []), (60, 70, []), (60, 75, [True]), (75, 60, [False]), (1, 4, [True])]
)
def test_latency_noise(old, new, regressions):
    runs = (first_edited(recorded(), "performance", "pairs", pod_rtt=ms / 1000) for ms in (old, new))
    assert [worse for *_, worse in changes(*runs)] == regressions


@pytest.mark.parametrize(
    ("old", "new", "category", "worse"),
    [
        ("met", "violated", "verdicts", True),
        ("met", "waived", "verdicts", True),
        ("violated", "met", "verdicts", False),
        ("not-tested", "violated", "verdicts", True),
        ("violated", "inconclusive", "coverage", True),
        ("met", "not-applicable", "coverage", True),
        ("not-tested", "met", "coverage", False),
    ],
)
def test_verdicts(old, new, category, worse):
    runs = (Snapshot("A", {"R": Outcome(verdict)}, None, {}, {}) for verdict in (old, new))
    assert changes(*runs) == [(category, old, new, worse)]


def policy_edits(before, after, plan):
    """Return the fields that differ between the policies of two runs that have stored no other objects."""
    runs = (stored_policies(facts, plan, datetime.now(UTC)) for facts in (before, after))
    return [str(field) for change in compare_objects(*runs) for field in change.edit.fields]


def test_policy_fields_count_but_synced_pod_addresses_do_not():
    def run(*cidrs, port=26257):
        rule = {"from": [{"ipBlock": {"cidr": cidr}} for cidr in cidrs], "ports": [{"port": port}]}
        metadata = {"name": "db", "resourceVersion": str(cidrs)}
        document = json.dumps({"metadata": metadata, "spec": {"podSelector": {}, "ingress": [rule]}})
        policy = PolicyObject("east", "NetworkPolicy", "networking.k8s.io/v1", "db", "db", document)
        pod = replace(policies().endpoints[0], address=IPv4Address("192.168.99.9"), labels=())
        return replace(policies(), objects=(policy,), endpoints=(pod,))

    edits = partial(policy_edits, run("192.168.99.1/32"), plan=recorded().plan)
    assert edits(run("192.168.99.2/32", "192.168.99.3/32")) == []
    assert edits(run("192.168.99.1/32", port=22)) == ["spec.ingress[0].ports[0].port: 26257 -> 22"]
    for wider in (run(), run("192.168.99.0/24"), run("203.0.113.1/32"), run("192.168.99.9/32")):
        assert len(edits(wider)) == 1


def test_upgrade_and_certificate_rotation():
    def run(version, fingerprint):
        now = datetime.now(UTC)
        certificate = Certificate("node", "ca", "1", fingerprint, "", "", now, now, (), (), False, True, True)
        tls = Tls(now, secrets=(SecretEntry("east", "db", "node", "tls.crt", (certificate,)),))
        return replace(recorded(), facts={"tls": tls}, kubernetes={"east": version})

    assert compare(run("v1", "aa"), run("v2", "bb")).summary == "2 changes since A (versions 1, certificates 1)"


def test_the_address_of_a_database_pod_in_a_policy_is_not_drift():
    def run(address):
        document = json.dumps({"metadata": {"name": "db"}, "spec": {"nets": [address]}})
        policy = PolicyObject("east", "GlobalNetworkSet", "projectcalico.org/v3", "", "db", document)
        pod = replace(policies().endpoints[0], address=IPv4Address(address))
        return replace(policies(), objects=(policy,), endpoints=(pod,))

    assert policy_edits(run("192.168.99.1"), run("192.168.99.2"), PLAN) == []


def test_a_requirement_of_only_one_run_is_a_change_of_coverage():
    before, after = (Snapshot(name, {name: Outcome.MET}, None, {}, {}) for name in "ab")
    assert changes(before, after) == [("coverage", "met", "absent", True), ("coverage", "absent", "met", False)]
