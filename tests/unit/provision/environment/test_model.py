"""Conversion between environment files and plans; consistency of the samples, the schema and the reference page."""

import json
import re
from dataclasses import replace
from datetime import timedelta
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Any

import pytest

from meshproof.kube.config import default_kubeconfig
from meshproof.lab.topology import aws_calico
from meshproof.model.cni import Cni, Encapsulation
from meshproof.model.facts import COCKROACHDB, POSTGRESQL
from meshproof.model.plan import Budgets, DatabasePlan, DnsPlan, Plan, UnderlayPlan
from meshproof.provision.environment.file import load_environment
from meshproof.provision.environment.model import Environment
from meshproof.provision.environment.schema import SCHEMA_FILE, schema_text
from meshproof.provision.environment.sections.provider import AttachSettings, LabSettings
from meshproof.provision.errors import ProvisionError
from meshproof.provision.lab_options import DEFAULT_LAB_PROFILE
from meshproof.provision.provider import resolve_environment
from meshproof.provision.providers.lab import lab_environment
from meshproof.storage.serialization import from_json, to_json
from tests import topologies

ROOT = Path(__file__).resolve().parents[4]
SAMPLES = ROOT / "examples/environments"


def sample(name: str) -> Plan:
    return load_environment(SAMPLES / name, kubeconfigs=False).plan()


def environment_with(**settings: object) -> Environment:
    """Return a lab's environment with some top-level keys replaced."""
    return Environment.parse(lab_environment("aws-calico").dump() | settings)


@pytest.mark.parametrize("path", sorted(SAMPLES.glob("*.yaml")), ids=lambda path: path.name)
def test_samples_are_valid(path: Path) -> None:
    assert load_environment(path, kubeconfigs=False).plan().regions


def test_aws_sample_matches_reference_design() -> None:
    plan = sample("aws-calico.yaml")
    published = topologies.aws_calico("aws-calico", engine=COCKROACHDB).plan
    assert plan.cni is Cni.CALICO_BGP
    assert plan.encapsulation is Encapsulation.IPIP
    assert plan.services_routed
    assert plan.regions == tuple(replace(region, max_node_count=None) for region in published.regions)
    # The lab has its own budgets: its DNS TTLs and BGP timers are short and its database is small.
    overrides = {
        name: getattr(plan.budgets, name) for name in ("dns_change", "rejoin", "rto", "rtt", "rtt_spread", "stall")
    }
    assert replace(plan.budgets, written_defaults=()) == replace(published.budgets, **overrides)
    assert plan.database is not None
    assert published.database is not None
    sizing = {"cpu": None, "memory": None, "storage": None}
    assert replace(plan.database, **sizing) == replace(published.database, **sizing)
    assert plan.underlay == replace(published.underlay, path_mtu=plan.underlay.path_mtu)
    assert plan.region("us-west-1").dns_address == IPv4Address("172.22.0.10")


def test_azure_sample_matches_reference_design() -> None:
    plan = sample("azure-cilium.yaml")
    assert (plan.cni, plan.encapsulation) == (Cni.CILIUM_CLUSTERMESH, Encapsulation.VXLAN)
    assert [region.name for region in plan.regions] == ["eastus", "westus", "northeurope"]
    for number, region in enumerate(plan.regions, 1):
        assert region.network == IPv4Network(f"10.{number}.0.0/16")
        assert region.node_cidr == IPv4Network(f"10.{number}.1.0/24")
        assert region.pod_cidr == IPv4Network(f"10.{9 + number}.0.0/16")
        assert region.service_cidr == IPv4Network("10.43.0.0/16")
        assert region.dns_address == IPv4Address("10.43.0.10")
        assert (region.cluster_id, region.node_count, region.block_size) == (str(number), 3, 24)
        assert region.as_number is None
        assert region.route_reflector_selector is None
    assert not plan.services_routed
    assert plan.underlay.cloud == "azure"


def test_minimal_sample_defaults() -> None:
    environment = load_environment(SAMPLES / "minimal.yaml", kubeconfigs=False)
    plan, first = environment.plan(), environment.regions[0]
    assert isinstance(environment.provider, AttachSettings)
    assert environment.context_of(first) == first.name
    assert environment.kubeconfig_of(first) == Path(default_kubeconfig())
    assert plan.encapsulation is Encapsulation.IPIP
    assert plan.regions[0].dns_address == plan.regions[0].service_cidr[10]
    assert plan.regions[0].block_size == 26
    assert plan.regions[0].route_reflector_selector == "route-reflector=true"
    assert plan.budgets.convergence == timedelta(seconds=30)
    assert plan.database is None
    assert plan.egress is None
    assert plan.underlay == UnderlayPlan("other", global_vpc=False)
    assert plan.dns.external_name is None
    assert plan.bulk_bytes == Plan.bulk_bytes


def test_resolves_relative_kubeconfig(tmp_path: Path) -> None:
    (tmp_path / "prod.yaml").write_text("kubeconfig: secrets/kubeconfig\n" + (SAMPLES / "minimal.yaml").read_text())
    environment = load_environment(tmp_path / "prod.yaml", kubeconfigs=False)
    assert environment.kubeconfig == tmp_path / "secrets" / "kubeconfig"


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("30s", 30), ("2ms", 0.002), ("1m30s", 90), ("1.5s", 1.5), ("1h", 3600), ("2d", 172800), ("1500ms", 1.5)],
)
def test_duration_round_trip(text: str, seconds: float) -> None:
    budgets = {"budgets": {"convergence": text}}
    environment = Environment.parse(lab_environment("aws-calico").dump() | budgets)
    assert environment.budgets.convergence == timedelta(seconds=seconds)
    value = environment.budgets.dump().get("convergence", "30s")
    assert Environment.parse(environment.dump() | {"budgets": {"convergence": value}}).budgets.convergence == timedelta(
        seconds=seconds
    )


@pytest.mark.parametrize(
    "provider", [LabSettings(kind="lab", name="demo", pods=3), AttachSettings()], ids=lambda settings: settings.kind
)
def test_environment_round_trip(tmp_path: Path, provider: LabSettings | AttachSettings) -> None:
    plan = aws_calico("demo", regions=5, nodes=2).plan
    environment = Environment.from_plan(plan, provider=provider, kubeconfig=tmp_path / "verifier.kubeconfig")
    (tmp_path / "environment.yaml").write_text(environment.to_yaml())
    reloaded = load_environment(tmp_path / "environment.yaml", kubeconfigs=False)
    assert reloaded == environment
    assert reloaded.plan() == plan


def test_policy_round_trip(tmp_path: Path) -> None:
    value = {
        "roles": {"database": "app=crdb", "client": "role=client", "store": "app=etcd"},
        "allow": [
            {"from": "database", "to": "database", "ports": [26257, 26258, 8080]},
            {"from": "client", "to": "database", "ports": [26257], "regions": ["us-east-1"]},
            {"from": "database", "to": "store", "ports": [2379], "same_region": True},
        ],
        "region_label": "topology/region",
        "namespace": "policy-trials",
    }
    plan = environment_with(policy=value).plan()
    intent = plan.policy
    assert intent is not None
    assert intent.labels("database", "us-east-1") == {"app": "crdb", "topology/region": "us-east-1"}
    assert intent.labels("client", "us-east-1") == {"role": "client"}
    assert intent.ports(("client", "us-west-1"), ("database", "us-east-1")) == {26257}
    assert not intent.ports(("client", "us-east-1"), ("database", "us-west-1"))
    assert intent.ports(("database", "us-east-1"), ("store", "us-east-1")) == {2379}
    assert not intent.ports(("database", "us-east-1"), ("store", "us-west-1"))
    assert intent.namespace == "policy-trials"
    path = tmp_path / "environment.yaml"
    path.write_text(Environment.from_plan(plan, provider=AttachSettings()).to_yaml())
    assert load_environment(path, kubeconfigs=False).plan().policy == intent


def test_plan_takes_values_from_file() -> None:
    plan = environment_with(
        profile="custom",
        cni={"kind": "calico-bgp", "encapsulation": "vxlan"},
        underlay={
            "cloud": "azure",
            "path_mtu": 1400,
            "administrators": ["198.51.100.20", "203.0.113.0/28"],
            "open_ports": [22, "8000-8010"],
        },
        dns={"external_name": "www.example.net"},
        bulk_bytes=5_000_000,
        budgets={
            "clock_offset": "100ms",
            "dns_answer": "500ms",
            "dns_change": "1m",
            "stall": "3s",
            "rejoin": "5m",
            "certificate": "7d",
        },
        database={
            "engine": "postgresql",
            "service": "crdb",
            "public_service": "crdb-sql",
            "replicas": 5,
            "cpu": "1500m",
            "memory": "8Gi",
            "storage": "50Gi",
            "single_region": ["orders"],
            "service_account": "crdb",
            "node_secret": "crdb.node",
            "client_secret": "crdb.root",
            "certificate_folder": "/certs",
        },
    ).plan()
    assert plan.underlay == UnderlayPlan(
        "azure", 1400, (IPv4Network("198.51.100.20/32"), IPv4Network("203.0.113.0/28")), ((22, 22), (8000, 8010)), False
    )
    assert (plan.dns.external_name, plan.bulk_bytes) == ("www.example.net", 5_000_000)
    assert plan.budgets == Budgets(
        clock_offset=timedelta(milliseconds=100),
        dns_answer=timedelta(milliseconds=500),
        dns_change=timedelta(minutes=1),
        stall=timedelta(seconds=3),
        rejoin=timedelta(minutes=5),
        certificate=timedelta(days=7),
    )
    assert plan.database is not None
    assert replace(plan.database, namespaces=()) == DatabasePlan(
        engine=POSTGRESQL,
        service="crdb",
        public_service="crdb-sql",
        replicas=5,
        cpu=1500,
        memory=8 << 30,
        storage=50 << 30,
        single_region=("orders",),
        service_account="crdb",
        node_secret="crdb.node",
        client_secret="crdb.root",
        certificate_folder="/certs",
    )


@pytest.mark.parametrize(
    ("profile", "value", "cloud"),
    [
        ("aws-calico", None, "aws"),
        ("custom", None, "other"),
        ("custom", "azure", "azure"),
        ("custom", "other", "other"),
    ],
)
def test_cloud_defaults_to_profile(profile: str, value: str | None, cloud: str) -> None:
    assert environment_with(profile=profile, underlay={"cloud": value}).plan().underlay.cloud == cloud


@pytest.mark.parametrize(
    ("value", "millis"), [(2, 2000), ("2", 2000), (0.5, 500), ("0.5", 500), ("500m", 500), ("2500m", 2500)]
)
def test_parses_cpu_quantity(value: object, millis: int) -> None:
    plan = environment_with(database={"cpu": value}).plan()
    assert plan.database is not None
    assert plan.database.cpu == millis


@pytest.mark.parametrize(
    ("value", "size"), [("8Gi", 8 << 30), ("1.5Gi", 3 << 29), ("512Mi", 512 << 20), ("1G", 10**9), (1000, 1000)]
)
def test_parses_memory_quantity(value: object, size: int) -> None:
    plan = environment_with(database={"memory": value}).plan()
    assert plan.database is not None
    assert plan.database.memory == size


def test_plan_round_trip(tmp_path: Path) -> None:
    plan = replace(
        aws_calico("demo").plan,
        profile="custom",
        underlay=UnderlayPlan("other", 1400, (IPv4Network("203.0.113.0/28"),), ((22, 22), (8000, 8010))),
        dns=DnsPlan(external_name="example.org"),
        bulk_bytes=1_234_567,
        database=DatabasePlan(
            namespaces=tuple((name, "crdb") for name in ("us-east-1", "us-east-2", "us-west-1")),
            service="crdb",
            replicas=2,
            cpu=1250,
            memory=3 << 29,
        ),
        budgets=Budgets(stall=timedelta(milliseconds=1500)),
    )
    (tmp_path / "environment.yaml").write_text(Environment.from_plan(plan, provider=AttachSettings()).to_yaml())
    assert load_environment(tmp_path / "environment.yaml", kubeconfigs=False).plan() == plan


@pytest.mark.parametrize("written", [{}, {"jitter": "10ms"}, {"jitter": "7ms"}])
def test_a_written_budget_stays_declared(written) -> None:
    environment = Environment.parse(lab_environment("aws-calico").dump() | {"budgets": written})
    stored = (from_json(type(model), to_json(model)) for model in (environment, environment.plan()))
    for plan in (environment, Environment.parse(environment.dump()), *stored):
        assert (plan.budgets.declares("jitter"), plan.budgets.declares("rtt")) == (bool(written), False)


def test_resolves_lab() -> None:
    assert resolve_environment("lab") == resolve_environment(f"lab:{DEFAULT_LAB_PROFILE}")
    assert resolve_environment("lab").plan().regions == aws_calico("lab").plan.regions


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("lab:aws-calcio", "did you mean 'aws-calico'?"),
        ("lab:", "expected  lab, or lab:PROFILE"),
        ("lba", "did you mean 'lab'?"),
        ("examples/environments/aws-calcio.yaml", "did you mean 'examples/environments/aws-calico.yaml'?"),
        ("no/such/folder.yaml", "no such file"),
    ],
)
def test_suggests_closest_environment(spec: str, message: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(ROOT)
    with pytest.raises(ProvisionError) as caught:
        resolve_environment(spec)
    assert message in str(caught.value)
    assert caught.value.exit_code == 4


@pytest.mark.parametrize("numbers", [{"regions": 1}, {"regions": 9}, {"nodes": 0}, {"pods": 51}])
def test_rejects_invalid_lab_size(numbers: dict[str, int]) -> None:
    with pytest.raises(ProvisionError, match=r"a lab has|a region has|a node has"):
        lab_environment("aws-calico", **numbers)


def test_schema_is_current() -> None:
    assert SCHEMA_FILE.read_text() == schema_text(), "run `make schema`"


def _keys(schema: dict[str, Any]) -> list[tuple[str, str]]:
    """Every (section, key) of the JSON schema; the section of the top level is empty."""
    keys = [("", name) for name in schema["properties"]]
    return keys + [
        (section, name) for section, model in schema["$defs"].items() for name in model.get("properties", ())
    ]


@pytest.mark.parametrize(("section", "key"), _keys(json.loads(SCHEMA_FILE.read_text())))
def test_every_key_is_documented(section: str, key: str) -> None:
    """docs/reference/environment.md has a heading for each section, and below it a table row for each of its keys."""
    headings = {
        "": "Top-level keys",
        "AttachSettings": "provider",
        "LabSettings": "provider",
        **dict.fromkeys(("AwsSettings", "AzureSettings", "SshSettings"), "provider"),
        **dict.fromkeys(("Resources", "Quantities"), "probes.resources"),
        "SshHost": "provider.hosts[]",
        "CloudOutageSettings": "outages.cloud",
        "RegionPlan": "regions",
        "RouteReflectors": "regions[].route_reflectors",
        "CniSettings": "cni",
        "UnderlayPlan": "underlay",
        "Outside": "outside",
        "Ssh": "ssh",
        "GateScope": "scope",
        "Waiver": "waivers",
        "DnsPlan": "dns",
        "AccessSettings": "database.access",
        "Canary": "database.canaries",
        "DatabasePlan": "database",
        "PolicyPlan": "policy",
        "PolicyRole": "policy.roles",
        "AllowedFlow": "policy.allow[]",
        "DeclaredFlow": "flows[]",
        "Budgets": "budgets",
        "EgressTarget": "egress",
        "AddonSettings": "addons",
        "OutageSettings": "outages",
        "Probes": "probes",
    }
    chapters = re.split(r"^## ", (ROOT / "docs/reference/environment.md").read_text(), flags=re.MULTILINE)
    chapter = next(text for text in chapters if text.splitlines()[0].strip("`") == headings[section])
    assert re.search(rf"^\| `{key}` \|", chapter, flags=re.MULTILINE), f"document `{key}` under {headings[section]}"
