"""How an upstream that is not a DNS address of the zone's cluster is described."""

from ipaddress import IPv4Address

import pytest

from meshproof.model.facts import ProbeOutcome
from meshproof.suites.dns import test_config
from tests.topologies import aws_calico
from tests.unit.analysis.dns.dns_world import change, perfect_dns, rewrite, targets_of

LAB = aws_calico("demo")
CLIENT, OTHER, OWNER = LAB.regions
UNKNOWN = IPv4Address("10.9.0.53")
SILENT = {"outcome": ProbeOutcome.DROPPED, "code": ""}


@pytest.mark.parametrize(
    ("address", "port", "response", "observed"),
    [
        (UNKNOWN, 53, SILENT, "the upstream does not answer, and no Service describes it"),
        (UNKNOWN, 53, {"code": "REFUSED"}, "not a DNS address of any cluster"),
        (UNKNOWN, 53, {"outcome": ProbeOutcome.INCONCLUSIVE, "code": ""}, "not a DNS address of any cluster"),
        (OWNER.plan.dns_address, 54, SILENT, "DNS is served on port 53, not 54"),
        (OTHER.nodes[0].block[5], 53, SILENT, "the address of a DNS pod, which changes when the pod is replaced"),
    ],
)
def test_only_a_silent_address_of_no_cluster_may_be_a_resolver_that_is_down(address, port, response, observed):
    def is_affected(sent):
        return sent.direct and (sent.source.region, sent.region) == (CLIENT.name, OWNER.name)

    targets = " ".join(f"{host}:{number}" for host, number in targets_of(LAB, OWNER))
    dns = rewrite(perfect_dns(LAB), CLIENT.name, lambda text: text.replace(targets, f"{address}:{port}"))
    dns = change(dns, "responses", is_affected, server=address, port=port, **response)
    assert [finding.observed for finding in test_config.test_upstreams_respond(LAB.plan, dns).findings] == [observed]
