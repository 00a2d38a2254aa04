"""Query and judge VNet facts with a fake `az` that serves the lab's topology."""

import json
import sys
from dataclasses import replace
from datetime import timedelta
from io import StringIO
from unittest.mock import Mock

import pytest

from meshproof.cli.main import main
from meshproof.model.fleet import ClusterHandle, Fleet
from meshproof.model.plan import UnderlayPlan
from meshproof.model.verdict import Outcome
from meshproof.provision.cloud import azure
from meshproof.provision.environment.file import read_cloud_file
from meshproof.provision.environment.model import Environment
from meshproof.provision.errors import ProvisionError
from meshproof.provision.providers.attach import AttachProvider
from meshproof.storage.run_log import log_to_stream
from tests.topologies import azure_cilium, vary
from tests.unit.analysis.underlay.cloud_world import verdicts, violated, world_of

pytestmark = pytest.mark.slow

LAB = azure_cilium("demo")
EAST, WEST, NORTH = NAMES = [region.name for region in LAB.regions]
FLEET = Fleet(
    LAB.plan, "attach", tuple(ClusterHandle(name, "", name) for name in NAMES), frozenset(), cloud_facts="azure"
)
ADMIN_CIDR = "198.51.100.20/32"
NETWORK = "/subscriptions/00000000-0000-0000-0000-0000000000aa/resourceGroups/mesh/providers/Microsoft.Network"

AZ = f"""#!{sys.executable} -IS
import json, pathlib, subprocess, sys

folder = pathlib.Path(__file__).parent
match sys.argv[1:]:
    case [*_] if (folder / "error").exists():
        sys.exit((folder / "error").read_text())
    case [*_] if (folder / "hang").exists():
        subprocess.run(["sleep", "300"])
    case ["network", "vnet" | "nsg" | "nic" | "public-ip" as kind, "list", "--output", "json", "--only-show-errors"]:
        print((folder / kind).read_text())
    case ["network", "route-table", "show", "--ids", *ids, "--output", "json", "--only-show-errors"]:
        tables = [table for table in json.loads((folder / "route-table").read_text()) if table["id"] in ids]
        print(json.dumps(tables if len(ids) > 1 else tables[0]))
    case _:
        sys.exit("ERROR: the following arguments are required")
"""


def reference(kind, name):
    return {"id": f"{NETWORK}/{kind}/{name}", "resourceGroup": "mesh"}


def rule(name, priority, access="Allow", *, protocol="*", source="*", ports="*", **overrides):
    return {
        "name": name,
        "priority": priority,
        "access": access,
        "direction": "Inbound",
        "protocol": protocol,
        "sourceAddressPrefix": source,
        "sourceAddressPrefixes": [],
        "sourcePortRange": "*",
        "sourcePortRanges": [],
        "destinationAddressPrefix": "*",
        "destinationAddressPrefixes": [],
        "destinationPortRange": ports,
        "destinationPortRanges": [],
        **overrides,
    }


def group(name, *rules):
    return {
        **reference("networkSecurityGroups", name),
        "name": name,
        "securityRules": list(rules),
        "defaultSecurityRules": [
            rule("AllowVnetInBound", 65000, source="VirtualNetwork", destinationAddressPrefix="VirtualNetwork"),
            rule("AllowAzureLoadBalancerInBound", 65001, source="AzureLoadBalancer"),
            rule("DenyAllInBound", 65500, "Deny"),
            rule("AllowInternetOutBound", 65001, destinationAddressPrefix="Internet", direction="Outbound"),
        ],
    }


def vnet(region):
    others = [other for other in LAB.regions if other is not region]
    subnet = reference("virtualNetworks", f"crdb-{region.name}/subnets/nodes")
    return {
        **reference("virtualNetworks", f"crdb-{region.name}"),
        "name": f"crdb-{region.name}",
        "location": region.name,
        "addressSpace": {"addressPrefixes": [str(region.plan.network), "fd00::/48"]},
        "subnets": [
            {
                **subnet,
                "name": "nodes",
                "addressPrefix": str(region.plan.node_cidr),
                "networkSecurityGroup": reference("networkSecurityGroups", f"crdb-{region.name}-nsg"),
            }
        ],
        "virtualNetworkPeerings": [
            {
                "name": f"{region.name}-{other.name}-peer",
                "peeringState": "Connected",
                "allowVirtualNetworkAccess": True,
                "allowForwardedTraffic": True,
                "useRemoteGateways": False,
                "remoteAddressSpace": {"addressPrefixes": [str(other.plan.network)]},
                "remoteVirtualNetwork": reference("virtualNetworks", f"CRDB-{other.name}"),
            }
            for other in others
        ],
    }


def interface(node):
    subnet = reference("virtualNetworks", f"crdb-{node.region}/subnets/nodes")
    return {
        **reference("networkInterfaces", node.name),
        "name": node.name,
        "enableIPForwarding": False,
        "virtualMachine": {"id": NETWORK.replace("Network", f"Compute/virtualMachines/{node.name}")},
        "ipConfigurations": [
            {
                "name": "ipconfig1",
                "primary": True,
                "privateIPAddress": str(node.address),
                "publicIPAddress": reference("publicIPAddresses", node.name),
                "privateIPAddressVersion": "IPv4",
                "subnet": subnet,
            },
            {
                "name": "ipconfig2",
                "primary": False,
                "privateIPAddress": "fd00::4",
                "privateIPAddressVersion": "IPv6",
                "subnet": subnet,
            },
        ],
    }


class Azure(dict):
    """The subscription's resources, by kind."""

    def vnet(self, region):
        return self["vnet"][NAMES.index(region)]

    def rules(self, region):
        return self["nsg"][NAMES.index(region)]["securityRules"]

    def interfaces(self, region):
        return [nic for nic, node in zip(self["nic"], LAB.nodes, strict=True) if node.region == region]

    def route(self, region, prefix, kind, hop=None):
        """A route table for the region's nodes, with one route."""
        table = reference("routeTables", region)
        self.vnet(region)["subnets"][0]["routeTable"] = table
        routes = [{"name": "own", "addressPrefix": prefix, "nextHopType": kind, "nextHopIpAddress": hop}]
        self["route-table"].append({**table, "name": region, "disableBgpRoutePropagation": False, "routes": routes})


@pytest.fixture
def resources():
    """The lab's mesh in Azure."""
    return Azure(
        {
            "vnet": [vnet(region) for region in LAB.regions],
            "nsg": [
                group(
                    f"crdb-{region.name}-nsg",
                    rule("NsgRuleSSH", 100, protocol="Tcp", source=ADMIN_CIDR, ports="22"),
                    rule("NsgRulek8sAPI", 200, protocol="Tcp", source=ADMIN_CIDR, ports="6443"),
                    rule("NsgRuleNodePorts", 300, protocol="Tcp", source=ADMIN_CIDR, ports="30000-32767"),
                )
                for region in LAB.regions
            ],
            "nic": [interface(node) for node in LAB.nodes],
            "public-ip": [
                {**reference("publicIPAddresses", node.name), "ipAddress": str(node.public_address)}
                for node in LAB.nodes
            ],
            "route-table": [],
        }
    )


@pytest.fixture
def az(tmp_path, monkeypatch):
    """Put the fake az first on a minimal PATH and return its directory."""
    folder = tmp_path / "bin"
    folder.mkdir()
    (folder / "az").write_text(AZ)
    (folder / "az").chmod(0o755)
    monkeypatch.setenv("PATH", f"{folder}:/usr/bin:/bin")
    return folder


@pytest.fixture
def load_world(az, resources):
    """Return a function that queries the fake az and builds the judges' input."""

    def load():
        for kind, items in resources.items():
            (az / kind).write_text(json.dumps(items))
        return replace(world_of(LAB), networks=AttachProvider().networks(FLEET))

    return load


def outcomes(world):
    return {name: verdict.outcome for name, verdict in verdicts(world).items()}


def inconclusive_requirements(world):
    return {name for name, outcome in outcomes(world).items() if outcome is Outcome.INCONCLUSIVE}


def test_healthy_mesh_is_met(load_world):
    assert set(outcomes(load_world()).values()) == {Outcome.MET}


def test_matches_vnets_by_cidr(load_world, resources):
    for network in resources["vnet"]:
        network["location"] = "swedencentral"
    assert set(outcomes(load_world()).values()) == {Outcome.MET}


def test_ignores_same_cidr_in_other_location(load_world, resources):
    resources["vnet"].append(vnet(LAB.regions[0]) | reference("virtualNetworks", "trial") | {"location": "uksouth"})
    assert set(outcomes(load_world()).values()) == {Outcome.MET}


def test_missing_peering_violates_only_peering_and_routes(load_world, resources):
    for region, other in ((EAST, WEST), (WEST, EAST)):
        peerings = resources.vnet(region)["virtualNetworkPeerings"]
        peerings[:] = [peering for peering in peerings if peering["name"] != f"{region}-{other}-peer"]
    assert violated(load_world()) == {"NET-UNDR-003", "NET-UNDR-004"}


def test_detects_forwarded_traffic_disabled(load_world, resources):
    resources.vnet(EAST)["virtualNetworkPeerings"][0]["allowForwardedTraffic"] = False
    assert "allowForwardedTraffic is off" in verdicts(load_world())["NET-UNDR-003"].remarks[0]


def test_detects_denied_tunnel_port(load_world, resources):
    resources.rules(EAST).append(rule("NoVXLAN", 400, "Deny", protocol="Udp", source="VirtualNetwork", ports="8472"))
    assert violated(load_world()) == {"NET-UNDR-010"}


def test_detects_port_open_to_internet(load_world, resources):
    resources.rules(EAST).append(rule("etcd", 400, protocol="Tcp", source="Internet", ports=None))
    resources.rules(EAST)[-1]["destinationPortRanges"] = ["80", "2379-2380"]
    assert violated(load_world()) == {"NET-UNDR-013", "NET-UNDR-014"}


def test_internet_tag_excludes_regions(load_world, resources):
    resources.rules(EAST).append(rule("NoInternet", 4096, "Deny", source="Internet"))
    assert set(outcomes(load_world()).values()) == {Outcome.MET}


def test_subnet_and_nic_nsgs_must_both_allow(load_world, resources):
    resources["nsg"].append(group("one-more"))
    resources.interfaces(EAST)[0]["networkSecurityGroup"] = reference("networkSecurityGroups", "one-more")
    assert violated(load_world()) == {"NET-UNDR-013"}


def test_resolves_application_security_group(load_world, resources):
    web = reference("applicationSecurityGroups", "web")
    denied = rule("NoKubelet", 400, "Deny", protocol="Tcp", source=None, ports="10250")
    resources.rules(EAST).append(denied | {"sourceApplicationSecurityGroups": [web]})
    assert violated(load_world()) == set()
    resources.interfaces(EAST)[0]["ipConfigurations"][0]["applicationSecurityGroups"] = [web]
    assert violated(load_world()) == {"NET-UNDR-011"}


def test_default_route_to_appliance_widens_virtual_network_tag(load_world, resources):
    resources.route(EAST, "0.0.0.0/0", "VirtualAppliance", "10.1.1.9")
    assert violated(world := load_world()) == {"NET-UNDR-014", "NET-UNDR-015"}
    assert verdicts(world)["NET-UNDR-002"].outcome is Outcome.INCONCLUSIVE


def test_detects_route_overriding_peering(load_world, resources):
    resources.route(EAST, str(LAB.region(WEST).plan.network), "None")
    resources.route(NORTH, "AzureCloud", "Internet")
    assert violated(load_world()) == {"NET-UNDR-004"}


@pytest.mark.parametrize(
    "limit",
    [
        {"sourceAddressPrefix": "AzureCloud"},
        {"sourcePortRange": "1024-65535"},
        {"destinationAddressPrefix": str(LAB.nodes[0].address)},
    ],
)
def test_unsupported_rules_are_inconclusive(load_world, resources, limit):
    resources.rules(EAST).append(rule("special", 400, protocol="Tcp", source=ADMIN_CIDR, ports="22") | limit)
    world = load_world()
    assert violated(world) == set()
    assert "NET-UNDR-014" in inconclusive_requirements(world)
    assert "NET-UNDR-004" not in inconclusive_requirements(world)


def test_gateway_makes_default_route_inconclusive(load_world, resources):
    resources.vnet(EAST)["virtualNetworkPeerings"][0]["useRemoteGateways"] = True
    assert inconclusive_requirements(load_world()) == {"NET-UNDR-002"}
    resources.route(EAST, "0.0.0.0/0", "Internet")
    assert inconclusive_requirements(load_world()) == set()


def test_accepts_field_names_of_older_az(load_world, resources):
    older = {new: old for old, new in azure.RENAMED_FIELDS.items()}
    for nic in resources["nic"]:
        for item in (nic, *nic["ipConfigurations"]):
            for name in older.keys() & item.keys():
                item[older[name]] = item.pop(name)
    assert set(outcomes(load_world()).values()) == {Outcome.MET}


@pytest.mark.parametrize(
    ("stderr", "message"),
    [
        ("ERROR: Please run 'az login' to setup account.", "az is not logged in"),
        ("ERROR: (AuthorizationFailed) The client has no authorization", "the Reader role"),
    ],
)
def test_az_error_yields_gap_per_region(load_world, az, stderr, message):
    (az / "error").write_text(stderr)
    facts = load_world().networks
    assert [gap.region for gap in facts.gaps] == NAMES
    assert all(message in gap.error and stderr in gap.error for gap in facts.gaps)


def test_timeout_kills_az_process_group(load_world, az, monkeypatch):
    monkeypatch.setattr(azure, "COMMAND_TIMEOUT", timedelta(seconds=0.5))
    (az / "hang").touch()
    assert "no response from Azure" in load_world().networks.gaps[0].error


@pytest.mark.parametrize("response", [[{"id": "/Tables/A"}], {"id": "/Tables/A"}, [{"id": "/Tables/A"}, None]])
def test_reports_omitted_route_table(monkeypatch, response):
    vnets = [{"subnets": [{"routeTable": {"id": f"/tables/{name}"}} for name in "ab"]}]
    output = {"route-table": response}
    monkeypatch.setattr(azure, "_run", lambda command: (0, json.dumps(output.get(command[2], [])), ""))
    with pytest.raises(ProvisionError, match=r"(?s)could not be read.*no result for /tables/b.*Reader role"):
        azure.route_tables(vnets)


def test_ignores_route_table_of_unrelated_vnet(load_world, resources):
    subnets = [{"id": "/other/s", "name": "s", "addressPrefix": "172.30.0.0/24", "routeTable": {"id": "/unreadable"}}]
    space = {"addressPrefixes": ["172.30.0.0/16"]}
    resources["vnet"].append({"id": "/other", "location": EAST, "addressSpace": space, "subnets": subnets})
    assert not load_world().networks.gaps


def test_reports_wrong_subscription(load_world, resources):
    resources["vnet"].pop()
    assert "az account set" in load_world().networks.gaps[0].error


@pytest.fixture
def run_cli(tmp_path, capsys):
    """Return a function that runs `meshproof cloud-facts` and returns (exit code, stdout, stderr)."""

    def write(*arguments, **changes):
        environment = Environment.from_plan(vary(LAB.plan, **changes))
        (tmp_path / "prod.yaml").write_text(environment.to_yaml())
        return main(["cloud-facts", str(tmp_path / "prod.yaml"), *arguments]), *capsys.readouterr()

    return write


def test_cloud_facts_command_matches_live_query(load_world, run_cli, tmp_path):
    queried = load_world().networks
    code, out, err = run_cli()
    assert (code, err) == (0, "")
    (tmp_path / "cloud.json").write_text(out)
    assert read_cloud_file(tmp_path / "cloud.json", NAMES) == queried


def test_command_reports_missing_az(run_cli, monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    code, _, err = run_cli()
    assert code == 4
    assert "cannot run az: No such file or directory" in err
    assert "install the Azure CLI" in err


def test_command_rejects_saved_responses(run_cli):
    code, _, err = run_cli(f"{EAST}=answers.json")
    assert (code, "saved responses are supported for AWS only" in err) == (4, True)


def test_command_rejects_unsupported_cloud(run_cli):
    code, _, err = run_cli(profile="custom", underlay=UnderlayPlan())
    assert code == 4
    assert "underlay.cloud to be aws or azure" in err
    assert "write the file by hand" in err


@pytest.mark.parametrize("hub", [True, False])
def test_virtual_wan_is_named_and_not_violated(load_world, resources, hub):
    for name in NAMES:
        peerings = resources.vnet(name)["virtualNetworkPeerings"]
        del peerings[1:]
        peerings[0] |= {
            "useRemoteGateways": hub,
            "remoteVirtualNetwork": reference("virtualNetworks", "HV_hub"),
            "remoteAddressSpace": {"addressPrefixes": ["10.250.0.0/23"]},
        }
    world = load_world()
    assert violated(world) == {"NET-UNDR-015"} | (set() if hub else {"NET-UNDR-003", "NET-UNDR-004"})
    # The default NSG rule for the VirtualNetwork tag admits every peer, whether or not it is a hub.
    assert "10.250.0.0/23" in verdicts(world)["NET-UNDR-015"].observed
    assert ("Virtual WAN" in verdicts(world)["NET-UNDR-004"].observed) is hub


def test_output_of_a_step_that_is_not_json_is_kept():
    step = Mock(run=Mock(return_value=Mock(returncode=0, stdout="Welcome to Azure CLI!")))
    with log_to_stream(log := StringIO(), "warning"), pytest.raises(ProvisionError, match=r"az group list: .*not JSON"):
        azure.Az("subscription", step)("group", "list", "--tag", "a")
    assert "Welcome to Azure CLI!" in log.getvalue()
