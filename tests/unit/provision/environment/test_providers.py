"""`meshproof plan` and the provider validation that needs no cloud. tests/clouds/ covers the rest."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from meshproof.cli.main import main
from meshproof.model.plan import Encapsulation
from meshproof.provision.addons.stage import check_addons
from meshproof.provision.environment.file import load_environment
from meshproof.provision.errors import ProvisionError
from meshproof.provision.infrastructure.aws import preflight
from tests.topologies import vary

SAMPLES = Path(__file__).resolve().parents[4] / "examples/environments"


@pytest.mark.parametrize(
    ("provider", "line"),
    [("aws", "12 x m6i.xlarge"), ("azure", "virtualNetworkPeerings  6"), ("ssh", "existing host  9")],
)
def test_plans_samples(provider, line, capsys):
    sample = SAMPLES / f"provision-{provider}.yaml"
    assert main(["plan", str(sample)]) == 0
    assert line in capsys.readouterr().out
    check_addons(load_environment(sample, kubeconfigs=False))


@pytest.mark.parametrize(
    ("provider", "old", "new", "message"),
    [
        ("aws", '"123456789012"', "123456789012", "quote it"),
        ("aws", "machine_type", "machine_typ", "machine_type?"),
        ("aws", "ttl: 4h", "zones: {us-east-9: a}", "is not a region of this file"),
        ("aws", "[198.51.100.20/32]", "[]", "nodes would be unreachable"),
        ("aws", "[22, 6443]", "[22]", "lacks 6443"),
        ("aws", "10.0.1.0/24", "10.0.1.0/29", "is too small"),
        ("aws", "dns:", "kubeconfig: prod\ndns:", "is set by provider aws"),
        ("aws", "dns:", "outages: {cloud: {}}\ndns:", "has no effect"),
        ("aws", "ttl: 4h", "ttl: 99999999999999h", "provider.ttl"),
        ("aws", "ttl: 4h", "ttl: 99999999h", "provider.ttl"),
        ("aws", "ttl: 4h", "disk: 50", "at least 8Gi"),
        ("aws", "ttl: 4h", "kubernetes_version: 1.30.9", "1.31 or later"),
        ("aws", "replicas: 3", "replicas: 5", "need a node each"),
        ("aws", "ipip", "vxlan", "add-on does not support"),
        ("azure", "ttl: 4h", "disk: 20Gi", "at least 30Gi"),
        ("azure", "  subscription:", "  #", "az account list"),
        ("azure", "vxlan", "none", "creates no pod routes"),
        ("ssh", "10.0.1.11", "10.0.1.10", "used twice"),
        ("ssh", "10.0.1.11", "10.9.1.11", "outside node_cidr"),
        ("ssh", "node_count: 3", "node_count: 4", "differs from provider.hosts"),
        ("ssh", "a1.example.net", "-oProxyCommand", "is not a host"),
        ("ssh", "dns:", "outages: {cloud: {}}\ndns:", "does not name one cloud"),
    ],
)
def test_rejects_invalid_settings(provider, old, new, message, tmp_path, capsys):
    file = tmp_path / "mesh.yaml"
    file.write_text((SAMPLES / f"provision-{provider}.yaml").read_text().replace(old, new))
    assert main(["plan", str(file)]) == 4
    assert message in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["down", str(SAMPLES / "minimal.yaml")], "provider attach has nothing to provision"),
        (["up", "mesh.yaml", "--nodes", "2"], "No such option"),
        (["up", "mesh.yaml", "--until", "nodes"], "is not one of"),
        (["up", "lab:aws-calico"], "meshproof lab"),
    ],
)
def test_usage_errors(arguments, message, capsys):
    assert main(arguments) == 4
    assert message in capsys.readouterr().err


@pytest.mark.parametrize("domain", ["amazonaws.com", "amazonaws.com.cn", "api.aws"])
def test_real_aws_requires_encapsulation(domain, monkeypatch):
    environment = load_environment(SAMPLES / "provision-aws.yaml", kubeconfigs=False)
    plan = vary(environment.plan(), encapsulation=Encapsulation.NONE)
    client = SimpleNamespace(meta=SimpleNamespace(endpoint_url=f"https://ec2.us-east-1.{domain}"))
    monkeypatch.setattr(preflight, "client", lambda *_: client)
    with pytest.raises(ProvisionError, match="VPC peering does not carry pod addresses"):
        preflight.check_region(SimpleNamespace(region="us-east-1"), plan, environment.provider)
