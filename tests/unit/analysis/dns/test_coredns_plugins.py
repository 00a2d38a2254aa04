"""Test the validation of CoreDNS plugin options by release."""

import pytest

from meshproof.analysis.dns.coredns import load_corefile
from meshproof.analysis.dns.coredns_plugins import _OPTIONS, LATEST, parse_version
from meshproof.model.verdict import Outcome
from meshproof.suites.dns.test_config import test_servers_accept_corefile
from tests.topologies import aws_calico
from tests.unit.analysis.dns.dns_world import change, perfect_dns, rewrite


@pytest.mark.parametrize(
    ("lines", "tag", "error"),
    [
        ("kubernetes {;upstream;}", "1.6.9", ""),
        ("kubernetes {;resyncperiod 5m;}", "v1.11.4-eksbuild.2", "removed in CoreDNS 1.7.0"),
        ("kubernetes {;transfer to *;}", "latest", "removed in CoreDNS 1.8.0"),
        ("kubernetes {;pods secure;}", "", "does not take 'secure'"),
        ("kubernetes {;ttl 3601;}", "", "above 3600"),
        ("kubernetes {;ttl {$TTL};}", "", ""),
        ("cache {;disable success cluster.local;}", "1.8.4", "needs CoreDNS 1.9.4"),
        ("cache {;disable success cluster.local;}", "v1.12.1", ""),
        ("forward . 192.0.2.1 {;force-tcp;}", "", "did you mean 'force_tcp'"),
        ("forward . 192.0.2.1 {;novelty;}", "1.99.0", ""),
        ("health {;lameduck 5;}", "", "does not take '5'"),
        ("cache 30;cache 10", "", "once per server block"),
        ("forward a.example 192.0.2.1;forward . 192.0.2.2", "1.9.3", "once per server block"),
        ("forward a.example 192.0.2.1;forward . 192.0.2.2", "1.9.4", ""),
        ("log;log", "", ""),
    ],
)
def test_validates_server_block(lines, tag, error):
    errors = load_corefile(
        [("coredns/Corefile", f".:53 {{;{lines};}}".replace(";", "\n"))], [parse_version(tag)]
    ).errors
    assert [error in problem.text for problem in errors] == ([True] if error else [])


@pytest.mark.parametrize(("tag", "outcome"), [("1.8.4", Outcome.VIOLATED), ("v1.12.1", Outcome.MET)])
def test_every_running_release_must_accept_the_corefile(tag, outcome):
    lab = aws_calico("demo")
    server = perfect_dns(lab).servers[0]
    dns = rewrite(perfect_dns(lab), server.region, lambda text: f"{text}\nexample {{\ncache {{\nkeepttl\n}}\n}}\n")
    assert test_servers_accept_corefile(lab.plan, change(dns, "servers", server.__eq__, version=tag)).outcome is outcome


@pytest.mark.parametrize("plugin", ["kubernetes", "forward . 192.0.2.1", "cache", "errors"])
def test_option_is_accepted_from_the_release_that_added_it(plugin):
    """The snapshot has the releases."""
    for name, option in _OPTIONS[plugin.split()[0]].items():
        files = [("Corefile", f". {{;{plugin} {{;{name} {{$VALUE}};}};}}".replace(";", "\n"))]
        assert bool(load_corefile(files, [(1, 6, 0)]).errors) is bool(option.added)
        assert bool(load_corefile(files, [option.removed or option.added or LATEST]).errors) is bool(option.removed)
        assert option.added <= LATEST
