"""The `flows` section, and the arguments of `meshproof probe`."""

import pytest
import yaml

from meshproof.cli.main import main
from meshproof.model.fleet import Capability, Fleet
from meshproof.probes.runtime.workloads import client_role
from meshproof.provision.environment.errors import EnvironmentFileError
from meshproof.provision.environment.file import load_environment
from meshproof.provision.providers.attach import capabilities
from tests.paths import ROOT

ROLES = {"web": "app=web", "client": "app=client", "backup": {"cidr": "203.0.113.0/24"}}


@pytest.fixture
def load(tmp_path):
    def run(*flows, **sections):
        document = yaml.safe_load((ROOT / "examples/environments/minimal.yaml").read_text())
        entries = [{"name": "flow", "from": "web", "to": "client", "port": 443} | flow for flow in flows]
        document |= {"policy": {"roles": ROLES}, "flows": entries} | sections
        (tmp_path / "env.yaml").write_text(yaml.safe_dump(document))
        return load_environment(tmp_path / "env.yaml", kubeconfigs=False)

    return run


def test_the_example_of_the_guide_needs_no_database(load):
    example = (ROOT / "docs/guides/flows.md").read_text().split("```yaml")[1].split("```")[0]
    assert len(load(**yaml.safe_load(example)).flows) == 4


def test_roles_alone_enable_no_check_of_the_database(load):
    environment = load({})
    fleet = Fleet(environment.plan(), "attach", (), capabilities(environment))
    assert Capability.FLOWS in fleet.effective_capabilities
    assert not {Capability.POLICY, Capability.SHARED_DNS} & fleet.effective_capabilities
    assert client_role(fleet) is None


@pytest.mark.parametrize(
    ("flow", "message"),
    [
        ({"from": "wep"}, r"from is unknown(.|\n)*web\?"),
        ({"from": "service/shop/api"}, "from is unknown"),
        ({"from": "us-east-1@us-east-2"}, "from is unknown"),
        ({"to": "us-east-1"}, "to is unknown"),
        ({"to": "backup"}, "to is unknown"),
        ({"to": "service/api"}, "service/NAMESPACE/NAME"),
        ({"to": "10.0.0.256"}, "to is unknown"),
        ({"to": "10.0.0.1."}, "to is unknown"),
        ({"to": "a." * 130 + "example"}, "to is unknown"),
        ({"to": "10.0.0.0/24"}, "to is unknown"),
        ({"to": "web@us-east-3"}, "names no region"),
        ({"to": "a.example", "same_region": True}, "does not apply to this target"),
        ({"expect": "closed", "latency": "5ms"}, "does not apply to a closed flow"),
        ({"port": 0}, "out of range"),
        ({"protocol": "icmp"}, "tcp, udp"),
    ],
)
def test_rejects(load, flow, message):
    with pytest.raises(EnvironmentFileError, match=message):
        load(flow)


def test_rejects_a_repeated_name(load):
    with pytest.raises(EnvironmentFileError, match="is used twice"):
        load({}, {"port": 80})


def test_policy_allow_points_to_flows(load):
    policy = {"roles": ROLES, "allow": [{"from": "web", "to": "client", "ports": [5432]}]}
    with pytest.raises(EnvironmentFileError, match="belong in the section flows"):
        load(policy=policy)


@pytest.mark.parametrize(
    ("source", "target", "message"),
    [("web", "client", "TO:PORT"), ("web", "client:65536", "TO:PORT"), ("wep", "client:80", "web?")],
)
def test_probe_rejects_bad_arguments_before_it_connects(load, monkeypatch, capsys, source, target, message):
    environment = load()
    monkeypatch.setattr("meshproof.cli.commands.probe.load_environment", lambda _file: environment)
    assert main(["probe", "env.yaml", source, target]) == 4
    assert message in capsys.readouterr().err


def test_a_policy_without_roles_points_to_flows(load):
    with pytest.raises(EnvironmentFileError, match="belong in the section flows"):
        load(policy={"allow": [{"from": "web", "to": "api", "ports": [5432]}]})
