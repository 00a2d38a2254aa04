"""Inputs modelled on public policies, Corefiles and CockroachDB manifests, read by the observers and judged.

There is a function for each `kind` of case. It takes the case and a key of `right`, and returns (value, reason).
"""

import contextlib
import io
import json
import os
import re
import tempfile
from dataclasses import replace
from datetime import UTC, datetime
from ipaddress import IPv4Address
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest
import yaml
from cryptography import x509

from meshproof.analysis.dns import coredns
from meshproof.analysis.policy import model
from meshproof.analysis.policy.decide import Evaluator
from meshproof.analysis.policy.read import ApiObject, snapshot_from
from meshproof.cli.main import main
from meshproof.model.facts import (
    Database,
    DatabaseNode,
    DatabasePort,
    Gap,
    HealthResponse,
    PresentedChain,
    ProbeEndpoint,
    Tls,
)
from meshproof.model.plan import DatabasePlan
from meshproof.probes.observers.database_pods import list_members
from meshproof.probes.observers.dns.resolution import build_queries, list_dns, merge_objects, read_dns_response
from meshproof.probes.observers.formation.discovery import discover_databases
from meshproof.probes.observers.formation.workloads import observe_database_workloads
from meshproof.probes.observers.tls.certificates import describe_certificates
from meshproof.probes.observers.tls.secrets import observe_files, observe_secrets
from meshproof.probes.runtime.clusters import Clusters
from meshproof.suites.formation.test_pods import test_all_pods_are_ready_and_healthy as check_pods
from tests.cases.harness import judge, plan_of, read_case, twins
from tests.cases.manifests.fake_cluster import DraftCluster, FakeCluster, merged
from tests.unit.probes.certificate_authority import CertificateAuthority

HERE = Path(__file__).parent
BASE = read_case(HERE / "base.yaml")
CA = CertificateAuthority()


def policy(case, subject):
    return lint(case["manifest"]) if subject == "lint" else (decide(case, subject), "")


def lint(manifest):
    with tempfile.TemporaryDirectory() as folder, contextlib.redirect_stdout(io.StringIO()) as printed:
        Path(folder, "policy.yaml").write_text(manifest)
        code = main(["policy", "lint", folder])
    output = printed.getvalue()
    return "ignored" if "no network policy" in output else "complains" if code else "clean", output


def decide(case, flow):
    """A flow is 'CLUSTER/NAMESPACE/APP -> CLUSTER/NAMESPACE/APP PORT', over TCP. The policies are in cluster east."""
    source, _, target, port = flow.split()
    pods = tuple(
        model.Endpoint(
            app, model.EndpointKind.POD, IPv4Address(f"10.9.{n}.9"), *where, f"n{n}", "default", {"app": app}
        )
        for n, (*where, app) in enumerate(end.split("/") for end in (source, target))
    )
    namespaces = {(pod.cluster, pod.namespace): {"kubernetes.io/metadata.name": pod.namespace} for pod in pods}
    objects = [ApiObject("east", document) for document in yaml.safe_load_all(case["manifest"])]
    world = snapshot_from(model.Engine(case["engine"]), objects, endpoints=pods, namespaces=namespaces)
    decision = Evaluator(world).decide(model.Flow(*pods, model.Protocol.TCP, int(port)))
    return "unresolved" if decision.unresolved else "allow" if decision.allowed else "deny"


def corefile(case, _):
    parsed = coredns.load_corefile(list(case["pieces"].items()))
    return "refused" if parsed.errors else "remark" if parsed.problems else "clean", "; ".join(
        map(str, parsed.problems)
    )


def fake_mesh(case):
    cluster_type = DraftCluster if case.get("kind") == "draft" else FakeCluster
    plan = plan_of(yaml.safe_dump(case["environment"]))
    return mesh_of(plan, [cluster_type(case, plan, index, CA) for index in range(len(plan.regions))])


def mesh_of(plan, clusters):
    mesh = Clusters(SimpleNamespace(plan=plan, clusters=clusters, unreachable=()), "cases")
    mesh.cluster = {cluster.region: cluster for cluster in clusters}.__getitem__
    return plan, mesh, clusters


def database(case, requirement):
    return judge_database(requirement, *fake_mesh(case))


def judge_database(requirement, plan, mesh, clusters):
    secrets, gaps = observe_secrets(mesh, plan.database, [CA.certificate])
    files, file_gaps = observe_files(
        mesh, [pod for cluster in clusters for pod in list_members(cluster, plan.database)]
    )
    presented = tuple(handshake(plan, cluster) for cluster in clusters if cluster.database_pods)
    tls = Tls(
        datetime.now(UTC),
        tuple(describe_certificates([CA.certificate])),
        secrets,
        files,
        presented=presented,
        gaps=gaps + file_gaps,
    )
    facts = SimpleNamespace(database=self_report(clusters), workloads=observe_database_workloads(mesh, None), tls=tls)
    return judge(requirement, plan, facts, only=vars(facts))


def remarks(case, text):
    """Whether a remark of DB-FORM-004 contains the text."""
    plan, mesh, clusters = fake_mesh(case)
    verdict = check_pods(plan, observe_database_workloads(mesh, None), self_report(clusters))
    return "present" if any(text in remark for remark in verdict.remarks) else "absent", "; ".join(verdict.remarks)


def self_report(clusters):
    """Build the database's node list from the values in the case."""
    nodes = tuple(
        DatabaseNode(
            name=str(n),
            region=case["locality"],
            locality=f"region={case['locality']}",
            advertised=case["advertised"].replace("<pod>", pod),
            live=True,
            version="v25.2.0",
        )
        for n, (case, pod) in enumerate(
            ((cluster.case, pod) for cluster in clusters for pod in cluster.database_pods), 1
        )
    )
    pods = tuple((cluster.region, pod) for cluster in clusters for pod in cluster.database_pods)
    health = tuple(HealthResponse(region, pod, "/health", 200) for region, pod in pods)
    regions = tuple(sorted({node.region for node in nodes}))
    return Database("cockroachdb", regions=regions, nodes=nodes, pods=pods, health=health)


def handshake(plan, cluster):
    """The first pod presents the node certificate at the SQL port."""
    region, pod = cluster.region, cluster.database_pods[0]
    chain = describe_certificates(
        x509.load_pem_x509_certificates(cluster.pems["node certificate"].encode()), [CA.certificate]
    )
    return PresentedChain(
        region, region, pod, DatabasePort.SQL, plan.database.pod_fqdn(region, pod), tuple(chain), True
    )


def dns(case, requirement):
    return judge_dns(requirement, *fake_mesh(case))


def judge_dns(requirement, plan, mesh, clusters):
    results = dict(mesh.each_region(lambda cluster: list_dns(cluster, plan)))
    by_region = {region: parsed for region, parsed in results.items() if not isinstance(parsed, Exception)}
    facts = replace(
        merge_objects(by_region),
        responses=tuple(dns_answers(plan, clusters, by_region)),
        namespaces=tuple((cluster.region, (cluster.namespace,)) for cluster in clusters),
        gaps=(
            *(Gap(region, "DNS configuration", str(results[region])) for region in results if region not in by_region),
            *(gap for parsed in by_region.values() for gap in parsed.gaps),
        ),
    )
    return judge(requirement, plan, SimpleNamespace(dns=facts))


def dns_answers(plan, clusters, by_region):
    """An upstream answers over the protocols for which some Service has a port at its address."""
    listeners = {
        (address, port["port"], port["protocol"].lower())
        for cluster in clusters
        for service in cluster.items("/services")
        for address in re.findall(r"\d+\.\d+\.\d+\.\d+", json.dumps(service))
        for port in service["spec"]["ports"]
    }
    for region in by_region:
        pod = SimpleNamespace(endpoint=ProbeEndpoint(region, "node-0", "probe", IPv4Address("192.168.0.200")))
        for query in build_queries(plan, region, by_region, databases=False):
            served = not query.direct or (str(query.server), query.port, query.protocol.value) in listeners
            answer = {"outcome": "open", "code": "NXDOMAIN"} if served else {"outcome": "dropped"}
            yield read_dns_response(pod, query, {**answer, "seconds": 0.01, "detail": ""})


def draft(case, subject):
    """Run `meshproof init`, and judge with the file that it wrote. The subject `init` is its exit code."""
    _, _, clusters = fake_mesh(case)
    contexts = {cluster.region: cluster for cluster in clusters}
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        printed = stack.enter_context(contextlib.redirect_stderr(io.StringIO()))
        stack.enter_context(mock.patch.dict(os.environ, KUBECONFIG=str(folder / "config")))
        for module in ("meshproof.cli.commands.init", "meshproof.provision.connection"):
            stack.enter_context(mock.patch(f"{module}.Cluster", lambda handle, **_: contexts[handle.context]))
        (folder / "config").write_text(json.dumps({"contexts": [{"name": name} for name in contexts]}))
        code = main(["init", "-o", str(folder / "prod.yaml"), *(f"--context={name}" for name in contexts)])
        if subject == "init" or code:
            return f"exit {code}", printed.getvalue()
        plan = plan_of((folder / "prod.yaml").read_text())
    assert plan.budgets.declares("rtt")
    for cluster, region in zip(clusters, plan.regions, strict=True):
        cluster.region = region.name
    return (judge_dns if subject.startswith("NET-DNS") else judge_database)(subject, *mesh_of(plan, clusters))


KINDS = {kind.__name__: kind for kind in (policy, corefile, database, remarks, draft, dns)}


def cases():
    for path in sorted(HERE.glob("*-*.yaml")):
        overrides = read_case(path)
        case = merged(BASE, overrides)
        yield pytest.param(case, id=path.stem)
        for name, patch in twins(overrides).items():
            yield pytest.param(merged({**case, "right": {}}, patch), id=f"{path.stem}-{name}")


@pytest.mark.parametrize("case", list(cases()))
def test_field_file(case):
    for subject, accepted in case["right"].items():
        value, reason = KINDS[case["kind"]](case, subject)
        assert value in accepted.split(" or "), f"{subject}: {reason}"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "area", "numbers"),
    [
        (dns, "NET-DNS", (1, 2, 4, 5, 11, 14, 16)),
        (database, "DB-FORM", (1, 3, 4, 7, 8, 9, 15, 17, 20)),
        (database, "SEC-TLS", (3, 4, 6, 7, 8, 9, 10, 12)),
    ],
)
def test_base_case_is_healthy(kind, area, numbers):
    results = {number: kind(BASE, f"{area}-{number:03}") for number in numbers}
    assert {number: result for number, result in results.items() if result[0] != "met"} == {}


def test_discovers_the_operators_database():
    _, _, (east, *_) = fake_mesh(merged(BASE, read_case(HERE / "database-operator-recipe.yaml")))
    [found] = discover_databases(east)
    assert found == DatabasePlan(
        namespaces=(("east", "db"),),
        ports=(26257, 8080, 26258),
        replicas=2,
        operator="operators/cockroach-operator",
    )
