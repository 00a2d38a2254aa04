"""One wrong field in a DNS Service of one region is the cause, and no standard for the Corefiles."""

from dataclasses import replace

import pytest

from meshproof.model.advice import Fix
from meshproof.probes.observers.dns.resolution import list_dns, merge_objects
from meshproof.suites.dns import test_config as checks
from tests.cases.manifests.fake_cluster import merged
from tests.cases.manifests.test_dns_corrections import ROOT, UNROUTED
from tests.cases.manifests.test_dns_setups import COREFILE, with_data
from tests.cases.manifests.test_manifest_cases import BASE, fake_mesh

PORTS = [{"port": 53, "protocol": protocol, "targetPort": 53} for protocol in ("UDP", "TCP")]
NODE_PORTS = [port | {"nodePort": 30053} for port in PORTS]
TO_NODES = COREFILE.replace("172.2<next#>.0.10", "10.<next#>.1.4:30053").replace(
    "172.2<last#>.0.10", "10.<last#>.1.4:30053"
)
EXPOSED = {"type": "NodePort", "clusterIP": "172.2<region#>.0.53", "selector": {"k8s-app": "kube-dns"}}
MESHES = {
    "kube-dns": BASE,
    "exposed": merged(
        with_data(UNROUTED, "coredns", Corefile=TO_NODES),
        {"objects": {"Service kube-system/exposed": {"spec": EXPOSED | {"ports": NODE_PORTS}}}},
    ),
}
CHECKS = checks.test_remote_zones_are_forwarded, checks.test_servers_accept_corefile, checks.test_upstreams_respond


def violations(case):
    plan, _, clusters = fake_mesh(case)
    facts = merge_objects({cluster.region: list_dns(cluster, plan) for cluster in clusters})
    facts = replace(facts, namespaces=tuple((cluster.region, (cluster.namespace,)) for cluster in clusters))
    return [finding for check in CHECKS for finding in check(plan, facts).violations]


def edited(case, region, title, patch):
    return merged(case, {"only_in": {region: {"objects": {title: patch}}}})


def with_service(name, spec):
    return edited(MESHES[name], "west", f"Service kube-system/{name}", {"spec": spec})


def with_corefile(case, text):
    return edited(case, "east", "ConfigMap kube-system/coredns", {"data": {"Corefile": text}})


def first(ports, **fields):
    return {"ports": [ports[0] | fields, ports[1]]}


def both(ports, **fields):
    return {"ports": [port | fields for port in ports]}


TYPO = {"selector": {"k8s-app": "kube-dnss"}}
EDITS = [
    ("kube-dns", first(PORTS, targetPort=5353), "the Service targets 5353, but CoreDNS listens on 53"),
    ("kube-dns", {"ports": [PORTS[0], PORTS[1] | {"targetPort": 60}]}, "targets 60, but CoreDNS listens on 53"),
    ("kube-dns", first(PORTS, targetPort="dnss"), "no DNS pod has a UDP port of that name"),
    ("kube-dns", first(PORTS, port=60), "no UDP port 53"),
    ("kube-dns", both(PORTS, port=60), "no UDP port 53"),
    ("kube-dns", first(PORTS, protocol="SCTP"), "no UDP port 53"),
    ("kube-dns", {"ports": PORTS[:1]}, "no TCP port 53"),
    ("kube-dns", TYPO, "selects no pod, although coredns-0"),
    ("exposed", first(NODE_PORTS, targetPort=60), "the Service targets 60, but CoreDNS listens on 53"),
    ("exposed", first(NODE_PORTS, nodePort=30060), "no UDP port 30053"),
    ("exposed", both(NODE_PORTS, nodePort=30060), "DNS is served on port 30060, not 30053"),
    ("exposed", first(NODE_PORTS, protocol="SCTP"), "no UDP port 30053"),
    ("exposed", {"ports": NODE_PORTS[1:]}, "no UDP port 30053"),
    ("exposed", TYPO, "selects no pod, although coredns-0"),
]


@pytest.mark.parametrize("name", MESHES)
def test_the_unedited_mesh_has_no_violation(name):
    assert violations(MESHES[name]) == []


@pytest.mark.parametrize(("name", "spec", "observed"), EDITS)
def test_the_edited_service_is_named_and_nothing_is_fixed(name, spec, observed):
    found = violations(with_service(name, spec))

    assert {(finding.setting.region, finding.setting.name) for finding in found} == {("west", name)}
    assert observed in found[0].observed
    assert not [finding for finding in found if isinstance(finding.advice, Fix)]


@pytest.mark.parametrize("spec", [spec for name, spec, _ in EDITS if name == "exposed"])
def test_a_missing_zone_is_not_forwarded_to_a_wrong_service(spec):
    found = violations(with_corefile(with_service("exposed", spec), ROOT))

    assert any(finding.observed == "no server block" for finding in found)
    assert not [finding for finding in found if isinstance(finding.advice, Fix)]


def test_a_wrong_node_port_in_a_corefile_is_fixed_if_another_cluster_agrees_with_the_service():
    (finding,) = violations(with_corefile(MESHES["exposed"], TO_NODES.replace(":30053", ":30060", 1)))

    assert finding.advice.text.startswith("In east, forward west.svc.cluster.local to 10.2.1.4:30053")


def test_no_fix_restarts_servers_whose_corefile_is_invalid():
    found = violations(with_corefile(BASE, ROOT.replace("kubernetes cluster.local", "kubernetes\n cach 5")))

    assert any(finding.observed == "no server block" for finding in found)
    assert not [finding for finding in found if isinstance(finding.advice, Fix)]
