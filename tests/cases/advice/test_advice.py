"""Recordings for which version 0.2.0 gave advice that did nothing or did harm."""

import re
import shutil
import subprocess
import sys
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

import pytest

from meshproof.model.availability import Problem, State
from meshproof.model.facts import BgpPeering, ExcludedNode, Node, PeerKind, ProbeOutcome, SampleKind
from meshproof.model.fleet import Fleet
from meshproof.model.plan import RouteReflectors
from meshproof.probes.observers.observer import families
from meshproof.storage.facts import read_facts, write_facts
from tests.cases.replays import replay_in_process
from tests.paths import ROOT

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
HEALTHY = HERE.parent / "real_faults/calico-probes-healthy"
REPORTS = ("compliance.json", "compliance.md", "compliance.html", "summary.md", "junit.xml")


@pytest.fixture
def run(tmp_path):
    """Return a function that replays some requirements of a recording, with a function for each family to change."""

    def run(recording, requirements="", exit_code=1, **edits):
        folder = HERE / recording
        if edits:
            folder = shutil.copytree(folder, tmp_path / "edited", ignore=shutil.ignore_patterns("manifest.json"))
        for family, edit in edits.items():
            path = folder / f"facts/{family}.json.gz"
            write_facts(path, edit(read_facts(path, families()[family].kind)))
        return replay_in_process(folder, tmp_path / "reports", exit_code, requirements)

    return run


def failing_causes(report):
    causes = (report["root_cause"], *report["other_causes"])
    return [cause for cause in causes if cause["requirement"] in report["gate"]["blocking"]]


@pytest.mark.parametrize(
    ("recording", "fix"),
    [
        ("headless-service-deleted", "Create the headless Service cockroachdb in us-east-1 again"),
        ("dns-service-deleted", "Create the Service kube-system/kube-dns in us-east-1 again"),
        ("own-pool-deleted", "us-east-1 has no IPPool for its pods."),
    ],
)
def test_a_deleted_object_is_the_only_cause(run, recording, fix):
    report = run(recording)

    (cause,) = failing_causes(report)
    assert cause["remedy"].startswith(fix)
    assert [row["id"] for row in report["requirements"] if row["follows_from"] and row["remedy"]] == []


@pytest.mark.parametrize(
    ("recording", "candidates"),
    [
        ("containerd-frozen", "Check its kubelet and container runtime."),
        ("node-unplugged", "the machine and its network."),
    ],
)
def test_the_database_tells_a_machine_that_is_down_from_a_kubelet_that_hangs(run, recording, candidates):
    cause = run(recording)["root_cause"]

    assert cause["remedy"].endswith(candidates)
    assert cause["confirm"].endswith("describe node us-east-1-node-2")


def test_declared_connections_that_are_blocked_open_no_port(run):
    answers = {answer["question"]: answer["answer"] for answer in run("node-unplugged")["answers"]}

    assert (answers["ports"], answers["pods"]) == ("partly", "no")


@pytest.mark.parametrize(("outcome", "is_refuted"), [(ProbeOutcome.OPEN, False), (ProbeOutcome.DROPPED, True)])
def test_blocked_test_pods_refute_survival_only_if_no_real_pod_is_reached(run, outcome, is_refuted):
    def set_outcome_at_real_pods(enforcement):
        pods = enforcement.participants

        def edited(trial):
            is_peer = pods[trial.source].role == pods[trial.target].role == "database"
            is_edited = is_peer and pods[trial.target].kind is PeerKind.MEMBER and trial.port == 26257
            return replace(trial, outcome=outcome) if is_edited else trial

        return replace(enforcement, trials=tuple(map(edited, enforcement.trials)))

    report = run("node-unplugged", "NET-POL-005", enforcement=set_outcome_at_real_pods)

    survival = next(answer for answer in report["answers"] if answer["question"] == "survival")
    assert survival["answer"] == "no", "a member is down"
    assert (survival["requirement"] == "NET-POL-005") is is_refuted


def test_a_dead_node_whose_dns_pod_stays_ready_is_the_only_cause(run):
    dead = "us-east-1-node-3"
    reason = "runs pod kube-system/coredns-1 (192.168.0.9), which stays Ready and gets DNS queries until it is deleted"

    def add_dead_node(inventory):
        node = Node("us-east-1", dead, IPv4Address("10.0.1.99"), ready=False, needed_because=reason)
        excluded = ExcludedNode(node, "not Ready", planned=True, problem=Problem(State.NODE_NOT_READY))
        return replace(inventory, excluded_nodes=(excluded,))

    def lose_half(dns):
        def edited(sample):
            is_affected = sample.source[0] == "us-east-1" and sample.kind is SampleKind.RESOLVER
            return replace(sample, rounds=((50, 100), (50, 100))) if is_affected else sample

        return replace(dns, samples=tuple(map(edited, dns.samples)))

    report = run(HEALTHY, "NET-ADDR-013 NET-DNS", inventory=add_dead_node, dns=lose_half)

    (cause,) = failing_causes(report)
    assert (cause["requirement"], cause["fix"], cause["explains"]) == ("NET-ADDR-013", None, ["NET-DNS-012"])
    assert reason in " ".join(" ".join(report["screen"]).split())


def test_the_only_client_of_an_upstream_that_leads_to_a_broken_dns_pod_is_no_cause(run):
    def keep_traffic_local(dns):
        """As with `externalTrafficPolicy: Local`, each NodePort leads only to the DNS pod on its own node."""

        def edited(sample):
            if (sample.kind, sample.zone) != (SampleKind.UPSTREAM, "eastus"):
                return sample
            return replace(sample, rounds=((4, 4), (8, 8)) if "10.1.1.5:" in sample.target else ((0, 30),))

        probed = (sample for sample in dns.samples if sample.source[1] != "crdb-westus-node2")
        return replace(dns, samples=tuple(map(edited, probed)))

    report = run("../drawn/azure-cilium/drop-udp-53-coredns-node-2", "NET-DNS", dns=keep_traffic_local)

    assert [cause["requirement"] for cause in failing_causes(report)] == ["NET-DNS-012"]


@pytest.mark.parametrize(("closed", "exit_code"), [(1, 1), (2, 0)], ids=["one-pod", "all-pods"])
def test_a_dns_pod_without_tcp_is_named_if_another_has_it(run, closed, exit_code):
    targets = []

    def add_tcp_samples(dns):
        udp = [sample for sample in dns.samples if sample.kind is SampleKind.SERVER and not sample.zone]
        targets.extend(sorted({sample.target for sample in udp if sample.source[0] == "us-east-1"})[:closed])
        tcp = (replace(sample, kind=SampleKind.SERVER_OVER_TCP) for sample in udp)
        failing = {"rounds": ((1, 1), (2, 2)), "error": "refused"}
        tcp = (replace(sample, **failing) if sample.target in targets else sample for sample in tcp)
        return replace(dns, samples=(*dns.samples, *tcp))

    cause = run(HEALTHY, "NET-DNS-012", exit_code, dns=add_tcp_samples)["root_cause"]

    expected = f"us-east-1: {targets[0]}: no response over TCP (refused)" if exit_code else None
    assert (cause and cause["observed"]) == expected


def test_a_missing_pool_explains_the_pods_without_a_sandbox(run):
    cause = run("own-pool-deleted", "NET-ADDR")["root_cause"]

    assert cause["observed"] == "cluster us-east-1: no IPPool for its pod CIDR 192.168.0.0/18"
    assert cause["explains"] == ["NET-ADDR-013"]
    assert "get ippools.crd.projectcalico.org" in cause["confirm"]


def test_a_disabled_pool_explains_the_pods_without_a_sandbox(run):
    def edit(addressing):
        remote = next(pool for pool in addressing.pools if pool.region == "us-east-1")
        own = replace(remote, name="own", cidr=IPv4Network("192.168.0.0/18"))
        return replace(addressing, pools=(*addressing.pools, own))

    (cause,) = failing_causes(run("own-pool-deleted", "NET-ADDR-006 NET-ADDR-013", addressing=edit))

    assert (cause["requirement"], cause["explains"]) == ("NET-ADDR-006", ["NET-ADDR-013"])


@pytest.mark.parametrize("changes", [None, {"disabled": False}])
def test_no_pool_is_missing_if_one_may_be_the_clusters_own(run, changes):
    def edit(addressing):
        others = [pool for pool in addressing.pools if pool.region != "us-east-1"]
        own = [replace(pool, **changes) for pool in addressing.pools if changes and pool.region == "us-east-1"]
        return replace(addressing, pools=(*others, *own))

    report = run("own-pool-deleted", "NET-ADDR-006 NET-ADDR-013", addressing=edit)

    assert [cause["requirement"] for cause in failing_causes(report)] == ["NET-ADDR-013"]


def test_a_node_that_does_not_forward_is_named(run):
    report = run("forwarding-off")

    (cause,) = failing_causes(report)
    assert cause["observed"].startswith("pod on us-east-1-node-2 (192.168.0.149) -> all 2 pods of us-east-2")
    assert not [line for line in report["screen"] if line.startswith("Also violated")]
    assert cause["text"] == "no TCP connection works between the pods of us-east-1-node-2 and those of any other node"
    assert "net.ipv4.ip_forward" in cause["remedy"]


def test_the_log_says_once_why_a_violation_explains_another(fast_python, tmp_path):
    command = [sys.executable, "-m", "meshproof", "replay", HERE / "headless-service-deleted", "--alluredir="]
    assert subprocess.run([*command, f"--reports={tmp_path}/reports"], cwd=ROOT).returncode == 1

    link = "diagnosis: NET-DNS-009 (cluster us-east-1) explains DB-FORM-004 (us-east-1/cockroachdb-0), because the"
    assert (tmp_path / "reports/latest/run.log").read_text().count(link) == 1


def test_a_primary_that_refuses_its_port_explains_the_broken_replication(run):
    (cause,) = failing_causes(run("primary-refuses-sql"))

    assert (cause["requirement"], "DB-FORM-010" in cause["explains"]) == ("DB-FORM-004", True)


def test_a_reflector_without_a_probe_pod_keeps_its_peers(run):
    report = run("webhook-young-nodes", exit_code=11)

    assert [row["id"] for row in report["requirements"] if row["verdict"] == "violated" and not row["advisory"]] == []


def test_the_log_of_a_crashing_pod_is_that_of_one_container(run):
    def name_container(components):
        down = (replace(pod, problem=replace(pod.problem, container="cilium-agent")) for pod in components.down)
        return replace(components, down=tuple(pod for pod in down if pod.problem.state is State.CRASHING))

    cause = run("agent-crashes", "MESH-CP-001", components=name_container)["root_cause"]

    assert cause["confirm"].endswith("-n kube-system logs cilium-96gqw -c cilium-agent --previous --tail=50")


def test_another_ca_is_replaced_in_the_values_and_etcd_restarts(run):
    report = run("own-ca")

    script = report["root_cause"]["apply"]
    steps = ("--reuse-values -f -", "--from=cronjob/", "restart deployment/clustermesh-apiserver", "restart daemonset/")
    assert sorted(steps, key=script.index) == list(steps)
    assert not [line for line in report["screen"] if line.startswith("  traced")]


def test_certificates_that_have_just_been_reissued_get_a_next_check(run):
    cause = run("ca-copied-no-restart", "NET-ROUTE-006")["root_cause"]

    assert (cause["fix"], "etcd keeps its trusted CA" in cause["remedy"]) == (None, True)
    assert "kvstoremesh-dbg troubleshoot ; " in cause["confirm"]


def failing_connects(**changes):
    def edit(federation):
        probes = (replace(probe, outcome=ProbeOutcome.DROPPED, **changes) for probe in federation.connects)
        return replace(federation, connects=tuple(probes))

    return edit


def test_no_certificate_is_advised_before_the_handshake_is_reached(run):
    cause = run("own-ca", "NET-ROUTE-006", federation=failing_connects())["root_cause"]

    assert (cause["fix"], cause["step"]) == (None, "firewall for the mesh API server")


def test_no_firewall_rule_is_advised_for_an_address_that_no_node_has(run):
    edit = failing_connects(address=IPv4Address("10.1.1.99"))

    cause = run("own-ca", "NET-ROUTE-006", federation=edit)["root_cause"]

    assert cause["text"].endswith("has such an address")
    assert "firewall" not in cause["remedy"]


def test_no_ca_is_replaced_without_a_majority(run):
    def without_eastus(federation):
        certificates = tuple(certificate for certificate in federation.certificates if certificate.region != "eastus")
        balance = tuple(replace(trial, served_by=((trial.region, 9),)) for trial in federation.balance)
        return replace(federation, certificates=certificates, balance=balance)

    report = run("own-ca", "NET-ROUTE-006", federation=without_eastus)

    assert [cause["fix"] for cause in failing_causes(report) if cause["fix"]] == []


def test_the_mesh_api_server_gets_both_values_and_keeps_the_others(run):
    script = run("no-api-server", "MESH-CP-001")["root_cause"]["apply"]

    assert '--version "${version:?}" --reuse-values --set clustermesh.useAPIServer=true' in script
    assert "--set clustermesh.config.enabled=true --set clustermesh.apiserver.service.type=NodePort" in script


@pytest.mark.parametrize(
    ("recording", "region"), [("no-api-server", "eastus"), ("mesh-api-server-deleted", "northeurope")]
)
def test_no_node_port_is_advised_beside_a_load_balancer(run, recording, region):
    def use_load_balancers(inventory):
        services = (
            replace(service, kind="LoadBalancer") if service.region == region else service
            for service in inventory.services
        )
        return replace(inventory, services=tuple(services))

    cause = run(recording, "MESH-CP-001 NET-ROUTE-006", inventory=use_load_balancers)["root_cause"]

    assert (cause["fix"], cause["apply"]) == (None, "")


def test_working_reflectors_get_no_label_that_only_the_file_has(tmp_path):
    folder = shutil.copytree(HEALTHY, tmp_path / "edited", ignore=shutil.ignore_patterns("manifest.json"))
    fleet = read_facts(folder / "fleet.json", Fleet)
    first, *others = fleet.plan.regions
    plan = replace(fleet.plan, regions=(replace(first, route_reflectors=RouteReflectors("rr=yes")), *others))
    write_facts(folder / "fleet.json", replace(fleet, plan=plan))

    causes = failing_causes(replay_in_process(folder, tmp_path / "reports", 1, "NET-ROUTE"))

    assert [cause["fix"] for cause in causes] == [None]
    assert "`regions[].route_reflectors`" in causes[0]["remedy"]


@pytest.mark.parametrize(
    ("addresses", "verdict"),
    [
        (["10.1.1.4"], "violated"),
        (["10.1.1.4", "10.1.1.5"], "met"),
        (["10.1.9.9"], "met"),
        (["10.1.1.4", "10.1.1.99"], "violated"),
        (["10.1.1.4", "203.0.113.9"], "met"),
    ],
)
def test_the_address_of_only_one_node_is_an_advisory(run, addresses, verdict):
    def configure(federation):
        return replace(
            federation, alias_addresses=(("westus", "crdb-cilium-eastus", tuple(map(IPv4Address, addresses))),)
        )

    report = run("../real_faults/cilium-probes-healthy", "NET-ROUTE-004", exit_code=0, federation=configure)

    assert [row["verdict"] for row in report["requirements"] if row["id"] == "NET-ROUTE-004"] == [verdict]


def test_a_cluster_that_peers_with_a_router_keeps_its_as_number(run):
    def add_routers(configuration):
        router = IPv4Address("10.9.9.1")
        peers = (
            BgpPeering(identity.region, "rack", peer_ip=router, as_number=65000)
            for identity in configuration.identities
        )
        return replace(configuration, peerings=tuple(peers))

    report = run("../setup/from-nothing-1", configuration=add_routers)

    assert "may depend on AS 64512: the BGPPeer rack of us-east-2" in report["root_cause"]["remedy"]
    assert not [cause for cause in failing_causes(report) if re.search("asNumber: 6451[34]", cause["apply"])]


@pytest.mark.parametrize(
    ("upstream", "fix"), [("10.2.9.53", None), ("172.22.9.53", None), ("172.22.0.10:5353", "dns-forward")]
)
def test_a_corefile_is_changed_only_for_an_address_that_the_run_knows(run, tmp_path, upstream, fix):
    def forward(dns):
        def edited(config):
            files = tuple((name, text.replace("172.22.0.10", upstream)) for name, text in config.files)
            return replace(config, files=files, resource_versions=(("coredns", "7"),))

        return replace(dns, configurations=tuple(map(edited, dns.configurations)))

    cause = run(HEALTHY, "NET-DNS-005", dns=forward)["root_cause"]

    assert (cause["fix"], '"resourceVersion": "7"' in cause["apply"]) == (fix, bool(fix))
    assert 'Corefile":' not in (tmp_path / "reports/latest/summary.md").read_text()
    assert ("GitOps" in (tmp_path / "reports/latest/compliance.md").read_text()) is bool(fix)


def test_no_zone_is_forwarded_to_an_address_that_only_the_file_has(run):
    def move_dns(dns):
        moved = (
            replace(frontend, address=frontend.address + 1) if frontend.region == "us-west-1" else frontend
            for frontend in dns.frontends
        )
        return replace(dns, frontends=tuple(moved))

    assert run("../setup/aws-calico/setup-dns", "NET-DNS-001", dns=move_dns)["root_cause"]["fix"] is None


def test_the_text_of_an_event_is_only_quoted(run, tmp_path):
    message = 'volume "certs" : secret "x`id`" not found; app:hunter2x@tcp(db) \u202eeno'

    def forge(workloads):
        down = (replace(pod, problem=replace(pod.problem, message=message)) for pod in workloads.down)
        return replace(workloads, down=tuple(down))

    cause = run("../setup/aws-calico/setup-certificates", "DB-FORM-004", workloads=forge)["root_cause"]

    assert cause["text"] == "\"volume 'certs' : secret 'x'id'' not found; app:REDACTED@tcp(db) \\u202eeno\""
    assert (cause["fix"], "id" in cause["remedy"].split()) == (None, False)
    for name in REPORTS:
        page = (tmp_path / "reports/latest" / name).read_text(encoding="utf-8")
        assert [text for text in ("\u202e", "hunter2x", "<code>id</code>") if text in page] == [], name
