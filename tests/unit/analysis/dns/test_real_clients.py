"""Lookups that fail a real client although the A records are right, and servers that serve only what they knew."""

from dataclasses import replace
from ipaddress import IPv4Address

import pytest

from meshproof.model.facts import AddressOwner, ProbeOutcome, QueryPurpose, ServicePropagation
from meshproof.model.facts.gap import Confirmation
from meshproof.model.verdict import Outcome
from meshproof.suites.dns import test_resolution as checks
from tests.topologies import aws_calico
from tests.unit.analysis.dns.dns_world import change, perfect_dns, rewrite

LAB = aws_calico("demo")
HERE = LAB.regions[0].name
DNS = perfect_dns(LAB)
MET, VIOLATED, INCONCLUSIVE = Outcome.MET, Outcome.VIOLATED, Outcome.INCONCLUSIVE
SILENT = {"outcome": ProbeOutcome.DROPPED, "code": "", "seconds": 3.0}


def first(purpose):
    return next(response for response in DNS.responses if response.purpose is purpose)


@pytest.mark.parametrize(
    ("purpose", "values", "expected"),
    [
        (QueryPurpose.IPV6, {}, MET),
        (QueryPurpose.IPV6, SILENT, VIOLATED),
        (QueryPurpose.IPV6, {"code": "NXDOMAIN"}, VIOLATED),
        (QueryPurpose.IPV6, {"code": "SERVFAIL"}, VIOLATED),
        (QueryPurpose.IPV6, {"seconds": 2.0}, VIOLATED),
        (QueryPurpose.IPV6, SILENT | {"repetition": Confirmation("late", "late too")}, INCONCLUSIVE),
        (QueryPurpose.SEARCH, {"name": "a.test", "code": "NXDOMAIN"}, MET),
        (QueryPurpose.SEARCH, SILENT | {"name": "a.test"}, VIOLATED),
    ],
)
def test_other_queries_of_a_lookup(purpose, values, expected):
    response = replace(first(QueryPurpose.DATABASE_POD), purpose=purpose, addresses=(), **values)
    dns = replace(DNS, responses=(*DNS.responses, response))
    assert checks.test_database_names_resolve(LAB.plan, dns).outcome is expected


def test_verdicts_say_what_the_facts_lack():
    assert "AAAA was not queried" in checks.test_database_names_resolve(LAB.plan, DNS).observed
    assert "not tested whether DNS pods learn" in checks.test_local_and_external_names_resolve(LAB.plan, DNS).observed


def test_names_the_completed_pod_in_the_headless_service():
    members, extra = first(QueryPurpose.DATABASE_MEMBERS), IPv4Address("192.168.0.99")
    dns = change(DNS, "responses", lambda response: response == members, addresses=(*members.addresses, extra))
    dns = replace(dns, owners=(AddressOwner(HERE, "db", "init", extra, "Succeeded"),))
    assert f"{extra} belongs to pod db/init (Succeeded)" in checks.test_database_names_resolve(LAB.plan, dns).observed


CURRENT = ServicePropagation(HERE, "n1", "new.test", "coredns-1")
STALE = replace(CURRENT, pod="coredns-2", failure="NXDOMAIN")


@pytest.mark.parametrize(
    ("results", "option", "outcome", "subjects"),
    [
        ((CURRENT, CURRENT), "", MET, []),
        ((CURRENT, STALE), "", VIOLATED, [f"{HERE}/coredns-2"]),
        ((STALE, STALE), "", VIOLATED, [f"{HERE}: all DNS pods"]),
        ((replace(STALE, lacks_endpoint_slice=True),) * 2, "", VIOLATED, [f"{HERE}: kube-controller-manager"]),
        ((CURRENT, replace(STALE, control_failure="refused")), "", INCONCLUSIVE, [f"{HERE}/coredns-2"]),
        ((STALE, STALE), "namespaces default", MET, []),
        ((CURRENT, STALE), "namespaces default meshproof", VIOLATED, [f"{HERE}/coredns-2"]),
    ],
)
def test_stale_server(results, option, outcome, subjects):
    dns = rewrite(replace(DNS, propagation=results), HERE, lambda text: text.replace("ttl 30", option))
    verdict = checks.test_local_and_external_names_resolve(LAB.plan, dns)
    assert (verdict.outcome, [finding.subject for finding in verdict.findings]) == (outcome, subjects)
