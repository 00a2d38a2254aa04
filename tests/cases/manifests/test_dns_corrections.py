"""The commands that correct DNS forwarding, applied to the objects for which they were printed."""

import json
from dataclasses import replace

import pytest
import yaml

from meshproof.model.advice import Fix, FixKind
from meshproof.probes.observers.dns.resolution import list_dns, merge_objects
from meshproof.suites.dns import test_config as checks
from tests.cases.manifests.fake_cluster import merged
from tests.cases.manifests.test_designs import design, init
from tests.cases.manifests.test_dns_setups import COREFILE, KUBE_DNS, with_data, with_server
from tests.cases.manifests.test_manifest_cases import BASE, draft, fake_mesh

ROOT = COREFILE.partition("<next>")[0]
UNROUTED = merged(BASE, {"environment": {"cni": {"services_routed": False}}})
K3S = with_server(
    BASE,
    "coredns",
    "-conf /etc/coredns/Corefile",
    {"/etc/coredns": {"name": "coredns"}, "/etc/coredns/custom": {"name": "coredns-custom", "optional": True}},
)
IMPORTING = f"{ROOT}import /etc/coredns/custom/*.server\n"


def violations(case):
    plan, _, clusters = fake_mesh(case)
    facts = merge_objects({cluster.region: list_dns(cluster, plan) for cluster in clusters})
    facts = replace(facts, namespaces=tuple((cluster.region, (cluster.namespace,)) for cluster in clusters))
    verdicts = (check(plan, facts) for check in (checks.test_remote_zones_are_forwarded, checks.test_upstreams_respond))
    return [finding for verdict in verdicts for finding in verdict.violations]


def applied(case, command):
    words = command.arguments
    if "patch" in words:
        objects = {f"ConfigMap {command.namespace}/{words[2]}": json.loads(words[-1])}
    elif command.stdin:
        item = yaml.safe_load(command.stdin)
        objects = {f"{item['kind']} kube-system/{item['metadata']['name']}": item}
    else:
        return case
    return merged(case, {"only_in": {command.region: {"objects": objects}}})


CASES = {
    "nothing-forwarded": with_data(BASE, "coredns", Corefile=ROOT),
    "zone-mistyped": with_data(BASE, "coredns", Corefile=COREFILE.replace("<last>.svc", "<last>x.svc")),
    "domain-mistyped": with_data(BASE, "coredns", Corefile=COREFILE.replace("<last>.svc.cluster", "<last>.svc.clster")),
    "port-mistyped": with_data(BASE, "coredns", Corefile=COREFILE.replace(".0.10", ".0.10:5353")),
    "one-missing-one-wrong": with_data(
        BASE, "coredns", Corefile=COREFILE.partition("<last>")[0].replace(".0.10", ".0.10:5353")
    ),
    "node-ports": with_data(UNROUTED, "coredns", Corefile=ROOT),
    "k3s": with_data(K3S, "coredns", Corefile=IMPORTING),
    "k3s-with-other-blocks": with_data(with_data(K3S, "coredns", Corefile=IMPORTING), "coredns-custom", other="#"),
}


@pytest.mark.parametrize("name", CASES)
def test_the_printed_commands_correct_the_forwarding(name):
    case = CASES[name]
    fixes = (finding.advice for finding in violations(case) if isinstance(finding.advice, Fix))
    commands = dict.fromkeys(command for fix in fixes for command in fix.commands)
    for command in commands:
        case = applied(case, command)

    assert commands
    assert violations(case) == []
    corefile = case["only_in"]["east"]["objects"].get("ConfigMap kube-system/coredns")
    assert corefile is None if name.startswith("k3s") else corefile["data"]["Corefile"].startswith(ROOT)


RECONCILED = {"metadata": {"labels": {"addonmanager.kubernetes.io/mode": "Reconcile"}}}


@pytest.mark.parametrize(
    "case",
    [KUBE_DNS, merged(CASES["nothing-forwarded"], {"objects": {"ConfigMap kube-system/coredns": RECONCILED}})],
    ids=["kube-dns", "reconciled"],
)
def test_no_command_is_printed_that_would_not_work(case):
    first = violations(case)[0]
    forwards = "west.svc.cluster.local to 172.22.0.10; and north.svc.cluster.local to 172.23.0.10"
    assert first.advice == Fix(FixKind.DNS_FORWARD, f"In east, forward {forwards}, and restart the DNS pods.", ())


@pytest.mark.parametrize(
    ("blocks", "is_patched"),
    [
        pytest.param(["<next>.svc.cluster.local", "<last>.svc.cluster.local"], True, id="a block for each zone"),
        pytest.param(["<next>.svc.cluster.local <last>.svc.cluster.local"], False, id="one block for both"),
    ],
)
def test_a_wrong_upstream_is_patched_only_if_no_other_zone_shares_it(blocks, is_patched):
    corefile = ROOT + "".join(f"{zones} {{\n    forward . 172.2<next#>.0.10\n}}\n" for zones in blocks)
    fixes = [finding.advice for finding in violations(with_data(BASE, "coredns", Corefile=corefile))]
    assert {bool(fix.commands) for fix in fixes} == {is_patched}


def test_init_notes_that_nothing_is_forwarded():
    code, printed = init(CASES["nothing-forwarded"])
    assert (code, printed.count("forwards no zone")) == ("exit 0", 3)
    assert "forwards no zone" not in init(BASE)[1]


def test_init_takes_domains_that_nobody_forwards_from_the_join_list():
    join = ",".join(f"cockroachdb-0.cockroachdb.{region}.svc.{region}.mesh" for region in ("east", "west", "north"))
    case = with_data(design(f"--join={join}"), "coredns", Corefile=ROOT.replace("local", "local <region>.mesh"))
    outcome, observed = draft(case | {"kind": "draft"}, "NET-DNS-001")
    assert (outcome, "zone west.svc.west.mesh" in observed) == ("violated", True)
