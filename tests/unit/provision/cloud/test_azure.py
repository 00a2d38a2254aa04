"""Azure is asked for its networks by `az`: here a program that answers as the real one does, for the lab's mesh."""

from __future__ import annotations

import json
import sys
from dataclasses import replace
from datetime import timedelta

import pytest

from analysis.core.fleet import ClusterHandle, Fleet
from analysis.core.verdict import Outcome
from lab.topology import azure_cilium
from meshproof.cli import main
from provision.cloud import azure
from provision.environment.cloud_facts import read_cloud_file
from provision.environment.model import Environment
from provision.environment.sections.provider import AttachSettings
from provision.environment.sections.regions import Underlay
from provision.errors import ProvisionError
from provision.providers.attach import AttachProvider
from tests.unit.analysis.underlay.cloud_world import verdicts, violated, world_of

LAB = azure_cilium("demo")
EAST, WEST, NORTH = NAMES = [region.name for region in LAB.regions]
FLEET = Fleet(
    LAB.plan, "attach", tuple(ClusterHandle(name, "", name) for name in NAMES), frozenset(), cloud_facts="azure"
)
OPERATOR = "198.51.100.20/32"
NETWORK = "/subscriptions/00000000-0000-0000-0000-0000000000aa/resourceGroups/mesh/providers/Microsoft.Network"

AZ = f"""#!{sys.executable}
import json, pathlib, subprocess, sys

folder = pathlib.Path(__file__).parent
match sys.argv[1:]:
    case [*_] if (folder / "refusal").exists():
        sys.exit((folder / "refusal").read_text())
    case [*_] if (folder / "silence").exists():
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


def rule(name, priority, access="Allow", *, protocol="*", source="*", ports="*", **more):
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
        **more,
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
    """What Azure has, by kind."""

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
def there():
    """The lab's mesh in Azure."""
    return Azure(
        {
            "vnet": [vnet(region) for region in LAB.regions],
            "nsg": [
                group(
                    f"crdb-{region.name}-nsg",
                    rule("NsgRuleSSH", 100, protocol="Tcp", source=OPERATOR, ports="22"),
                    rule("NsgRulek8sAPI", 200, protocol="Tcp", source=OPERATOR, ports="6443"),
                    rule("NsgRuleNodePorts", 300, protocol="Tcp", source=OPERATOR, ports="30000-32767"),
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
    """The folder of the program, which is all that can be found by name beside the system's."""
    folder = tmp_path / "bin"
    folder.mkdir()
    (folder / "az").write_text(AZ)
    (folder / "az").chmod(0o755)
    monkeypatch.setenv("PATH", f"{folder}:/usr/bin:/bin")
    return folder


@pytest.fixture
def judged(az, there):
    """What a run finds when it asks now."""

    def judge():
        for kind, items in there.items():
            (az / kind).write_text(json.dumps(items))
        return replace(world_of(LAB), networks=AttachProvider().networks(FLEET))

    return judge


def outcomes(world):
    return {name: verdict.outcome for name, verdict in verdicts(world).items()}


def open_requirements(world):
    return {name for name, outcome in outcomes(world).items() if outcome is Outcome.INCONCLUSIVE}


def test_a_good_mesh_is_met(judged):
    assert set(outcomes(judged()).values()) == {Outcome.MET}


def test_regions_are_known_by_their_ranges_whatever_they_are_called(judged, there):
    for network in there["vnet"]:
        network["location"] = "swedencentral"
    assert set(outcomes(judged()).values()) == {Outcome.MET}


def test_a_network_elsewhere_with_the_same_range_is_another_environments(judged, there):
    there["vnet"].append(vnet(LAB.regions[0]) | reference("virtualNetworks", "trial") | {"location": "uksouth"})
    assert set(outcomes(judged()).values()) == {Outcome.MET}


def test_a_missing_peering_is_found_and_nothing_is_blamed_for_it_but_its_routes(judged, there):
    for region, other in ((EAST, WEST), (WEST, EAST)):
        peerings = there.vnet(region)["virtualNetworkPeerings"]
        peerings[:] = [peering for peering in peerings if peering["name"] != f"{region}-{other}-peer"]
    assert violated(judged()) == {"NET-UNDR-003", "NET-UNDR-004"}


def test_a_peering_that_lets_nothing_forwarded_in_is_found(judged, there):
    there.vnet(EAST)["virtualNetworkPeerings"][0]["allowForwardedTraffic"] = False
    assert violated(judged()) == {"NET-UNDR-005"}


def test_a_port_that_is_not_let_in_is_found(judged, there):
    there.rules(EAST).append(rule("NoVXLAN", 400, "Deny", protocol="Udp", source="VirtualNetwork", ports="8472"))
    assert violated(judged()) == {"NET-UNDR-010"}


def test_a_port_that_is_open_to_the_world_is_found(judged, there):
    there.rules(EAST).append(rule("etcd", 400, protocol="Tcp", source="Internet", ports=None))
    there.rules(EAST)[-1]["destinationPortRanges"] = ["80", "2379-2380"]
    assert violated(judged()) == {"NET-UNDR-013", "NET-UNDR-014"}


def test_what_is_kept_from_the_internet_is_not_kept_from_the_regions(judged, there):
    there.rules(EAST).append(rule("NoInternet", 4096, "Deny", source="Internet"))
    assert set(outcomes(judged()).values()) == {Outcome.MET}


def test_the_groups_of_subnet_and_interface_must_both_let_in(judged, there):
    there["nsg"].append(group("one-more"))
    there.interfaces(EAST)[0]["networkSecurityGroup"] = reference("networkSecurityGroups", "one-more")
    assert violated(judged()) == {"NET-UNDR-013"}


def test_an_application_security_group_stands_for_its_machines(judged, there):
    web = reference("applicationSecurityGroups", "web")
    denied = rule("NoKubelet", 400, "Deny", protocol="Tcp", source=None, ports="10250")
    there.rules(EAST).append(denied | {"sourceApplicationSecurityGroups": [web]})
    assert violated(judged()) == set()
    there.interfaces(EAST)[0]["ipConfigurations"][0]["applicationSecurityGroups"] = [web]
    assert violated(judged()) == {"NET-UNDR-018"}


def test_a_default_route_to_an_appliance_opens_the_virtual_network_to_everybody(judged, there):
    there.route(EAST, "0.0.0.0/0", "VirtualAppliance", "10.1.1.9")
    assert violated(judged()) == {"NET-UNDR-002", "NET-UNDR-014", "NET-UNDR-015"}


def test_a_route_that_overrules_the_peering_is_found(judged, there):
    there.route(EAST, str(LAB.region(WEST).plan.network), "None")
    there.route(NORTH, "AzureCloud", "Internet")
    assert violated(judged()) == {"NET-UNDR-004"}


@pytest.mark.parametrize(
    "limit",
    [
        {"sourceAddressPrefix": "AzureCloud"},
        {"sourcePortRange": "1024-65535"},
        {"destinationAddressPrefix": str(LAB.nodes[0].address)},
    ],
)
def test_rules_that_cannot_be_told_leave_open_what_rests_on_them(judged, there, limit):
    there.rules(EAST).append(rule("special", 400, protocol="Tcp", source=OPERATOR, ports="22") | limit)
    world = judged()
    assert violated(world) == set()
    assert "NET-UNDR-014" in open_requirements(world)
    assert "NET-UNDR-004" not in open_requirements(world)


def test_a_gateway_may_have_brought_another_default_route(judged, there):
    there.vnet(EAST)["virtualNetworkPeerings"][0]["useRemoteGateways"] = True
    assert open_requirements(judged()) == {"NET-UNDR-002"}
    there.route(EAST, "0.0.0.0/0", "Internet")
    assert open_requirements(judged()) == set()


def test_an_older_az_calls_some_fields_otherwise(judged, there):
    older = {new: old for old, new in azure.RENAMED.items()}
    for nic in there["nic"]:
        for item in (nic, *nic["ipConfigurations"]):
            for name in older.keys() & item.keys():
                item[older[name]] = item.pop(name)
    assert set(outcomes(judged()).values()) == {Outcome.MET}


@pytest.mark.parametrize(
    ("refusal", "told"),
    [
        ("ERROR: Please run 'az login' to setup account.", "nobody is logged in to Azure"),
        ("ERROR: (AuthorizationFailed) The client has no authorization", "the role Reader"),
    ],
)
def test_a_refusal_leaves_all_that_rests_on_the_cloud_open(judged, az, refusal, told):
    (az / "refusal").write_text(refusal)
    found = judged().networks
    assert [gap.region for gap in found.gaps] == NAMES
    assert all(told in gap.error and refusal in gap.error for gap in found.gaps)


def test_an_az_that_never_answers_is_given_up_with_all_that_it_started(judged, az, monkeypatch):
    monkeypatch.setattr(azure, "PATIENCE", timedelta(seconds=0.5))
    (az / "silence").touch()
    assert "Azure has not answered" in judged().networks.gaps[0].error


@pytest.mark.parametrize("answer", [[{"id": "/Tables/A"}], {"id": "/Tables/A"}, [{"id": "/Tables/A"}, None]])
def test_a_route_table_that_az_silently_leaves_out_is_named(monkeypatch, answer):
    vnets = [{"subnets": [{"routeTable": {"id": f"/tables/{name}"}} for name in "ab"]}]
    output = {"vnet": vnets, "route-table": answer}
    monkeypatch.setattr(azure, "_run", lambda command: (0, json.dumps(output.get(command[2], [])), ""))
    with pytest.raises(ProvisionError, match=r"(?s)could not be read.*no answer for /tables/b.*role Reader"):
        azure.ask_azure()


def test_another_subscription_is_told(judged, there):
    there["vnet"].pop()
    assert "az account set" in judged().networks.gaps[0].error


@pytest.fixture
def written(tmp_path, capsys):
    """Runs the command for the mesh's environment file; its exit code, its output and what it says of mistakes."""

    def write(*answers, **changes):
        environment = Environment.from_plan(LAB.plan, provider=AttachSettings()).model_copy(update=changes)
        (tmp_path / "prod.yaml").write_text(environment.to_yaml())
        return main(["cloud-facts", str(tmp_path / "prod.yaml"), *answers]), *capsys.readouterr()

    return write


def test_the_file_for_those_who_cannot_ask_from_where_they_run(judged, written, tmp_path):
    asked = judged().networks
    code, out, err = written()
    assert (code, err) == (0, "")
    (tmp_path / "cloud.json").write_text(out)
    assert read_cloud_file(tmp_path / "cloud.json", NAMES) == asked


def test_the_command_says_what_to_do_where_there_is_no_az(written, monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    code, _, err = written()
    assert code == 4
    assert "az cannot be run: No such file or directory" in err
    assert "install the Azure CLI" in err


def test_answers_in_files_are_those_of_aws(written):
    code, _, err = written(f"{EAST}=answers.json")
    assert (code, "only answers of AWS are read from files" in err) == (4, True)


def test_the_command_says_what_to_do_where_no_cloud_can_be_asked(written):
    code, _, err = written(profile="custom", underlay=Underlay())
    assert code == 4
    assert "underlay.cloud to be aws or azure" in err
    assert "write the file by hand" in err
