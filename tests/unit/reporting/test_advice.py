"""A next check changes nothing, and a script is safe to paste after the clusters have changed."""

import ast
import os
import re
import subprocess
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from meshproof.analysis.availability import _NEXT_CHECKS
from meshproof.analysis.kubectl import patch_object, require_object
from meshproof.analysis.routing.calico_objects import as_number_advice, service_cidr_advice
from meshproof.analysis.routing.peerings import Peerings
from meshproof.kube.pod_status import pod_problem
from meshproof.kube.redaction import redact
from meshproof.model.advice import CiliumUpgrade, Fix, FixKind, Kubectl, MeshConnect, NextCheck
from meshproof.model.availability import State
from meshproof.model.catalogue import load_catalogue, watch_requirements
from meshproof.model.facts import BgpPeering, Inventory, Pod
from meshproof.model.fleet import ClusterHandle, ClusterIdentity, Fleet
from meshproof.reporting.advice import Advisor
from meshproof.reporting.confirm import fix_script
from meshproof.storage.facts import read_facts
from meshproof.suites.addressing.test_allocation import NODE_CHECKS
from tests.paths import ROOT
from tests.unit.analysis.judges import verdicts
from tests.unit.analysis.world import address, healthy_world, network, where

WORLD = healthy_world(nodes=3)
EAST, _, WEST = WORLD.plan.regions
FLEET = read_facts(ROOT / "tests/cases/real_faults/calico-probes-healthy/fleet.json", Fleet)

_VERBS = (
    "add|allow|apply|correct|create|delete|disable|drain|enable|give|lower|move|raise|recreate|reissue|remove|renew"
    "|replace|restart|restore|set|swap|use"
)
CHANGE = re.compile(rf"(?i)(?:^|[.;:] |, (?:and |or |then )?|then )(?:{_VERBS}) ")
NOT_OF_A_CLUSTER = re.compile(r"set (?:probes|regions|dns|database)\b|^set to $|set expectedIPs|next restart, upgrade")
"""Keys of the environment file that let a run observe more, and words that only look like an order."""


def literal_next_checks():
    for path in (*ROOT.glob("suites/**/*.py"), *ROOT.glob("meshproof/[amr]*/**/*.py")):
        source = path.read_text(encoding="utf-8")
        for call in ast.walk(ast.parse(source)) if "NextCheck(" in source else ():
            if isinstance(call, ast.Call) and getattr(call.func, "id", "") == "NextCheck":
                yield "X".join(str(part.value) for part in ast.walk(call.args[0]) if isinstance(part, ast.Constant))


@pytest.mark.slow
def test_no_next_check_asks_for_a_change():
    entries = [entry.next_check for entry in (*load_catalogue().requirements, *watch_requirements())]
    texts = [*entries, *literal_next_checks(), *_NEXT_CHECKS.values(), *NODE_CHECKS.values()]

    assert all(entries)
    assert CHANGE.search("Check the pod, then delete it.")
    assert list(filter(CHANGE.search, texts)) == []


@pytest.mark.slow
@pytest.mark.parametrize("area", sorted(path.parent.name for path in ROOT.glob("suites/*/requirements.yaml")))
def test_no_cause_or_remark_of_a_check_asks_for_a_change(area):
    texts = []
    for path in ROOT.glob(f"suites/{area}/*.py"):
        for function in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(function, ast.FunctionDef) and "Fix(" not in ast.unparse(function):
                statements = function.body[1:] if ast.get_docstring(function) else function.body
                nodes = (node for statement in statements for node in ast.walk(statement))
                texts += (str(node.value) for node in nodes if isinstance(node, ast.Constant))

    assert [text for text in texts if CHANGE.search(text) and not NOT_OF_A_CLUSTER.search(text)] == []


def test_the_command_of_a_next_check_is_read_only():
    with pytest.raises(ValueError, match="kubectl delete"):
        NextCheck("Look.", Kubectl(EAST.name, ("delete", "pod", "db-0")))


CLIENT = """#!/bin/sh
case "$*" in
    *"get namespace kube-system"*) printf %s "$UID_NOW" ;;
    *"get pod/"*) printf %s "$POD_NOW" ;;
    *"get metadata"*) printf '%s\\n' "$RELEASE" ;;
    *"$FAILING"*) exit 1 ;;
    *" get "*) echo values ;;
    *) echo "$*" >>"$CHANGES" ;;
esac
"""
UNCHANGED = {"UID_NOW": "uid-1", "POD_NOW": "pod/cilium-1", "RELEASE": "version: 1.19.4", "FAILING": "nothing"}
COMMANDS = (
    Kubectl(EAST.name, ("label", "node", "a", "b=c")),
    Kubectl(EAST.name, ("create", "-f", "-"), stdin="kind: BGPPeer\n"),
    CiliumUpgrade(EAST.name, "kube-system", values_from=Kubectl(EAST.name, ("get", "secret", "cilium-ca"))),
    require_object(EAST.name, "kube-system", "pod/cilium-1", exists=True),
)


def script_for(commands, uid="uid-1"):
    fleet = replace(
        FLEET, identities=(ClusterIdentity(EAST.name, uid=uid),), clusters=(ClusterHandle(EAST.name, "", "east"),)
    )
    return fix_script(commands, fleet, Inventory((), (), ()))


@pytest.mark.parametrize("shell", ["sh", "bash"])
@pytest.mark.parametrize(
    ("change", "performed"),
    [
        ({}, ["label", "create", "upgrade"]),
        ({"UID_NOW": "uid-of-staging"}, []),
        ({"POD_NOW": ""}, []),
        ({"FAILING": "create"}, ["label"]),
        ({"FAILING": "get secret"}, ["label", "create"]),
        ({"RELEASE": ""}, ["label", "create"]),
    ],
)
def test_a_script_stops_at_what_has_changed_and_leaves_the_shell_running(tmp_path, shell, change, performed):
    for program in ("kubectl", "helm"):
        (tmp_path / program).write_text(CLIENT)
        (tmp_path / program).chmod(0o755)
    (changes := tmp_path / "changes").touch()
    variables = UNCHANGED | change | {"CHANGES": str(changes), "PATH": f"{tmp_path}:{os.environ['PATH']}"}

    result = subprocess.run(
        [shell, "-c", f"{script_for(COMMANDS)}\necho $?"], env=variables, capture_output=True, text=True
    )

    assert re.findall("label|create|upgrade", changes.read_text()) == performed
    assert (int(result.stdout) == 0) is (not change)


def test_there_is_no_script_for_an_unknown_cluster_or_an_unknown_version():
    assert script_for(COMMANDS, uid=None) == ""
    assert patch_object(EAST.name, "configmap", "coredns", {"data": {}}, resource_version="") == ()


def with_default_as(*peerings, **identity):
    """Return the configuration in which only `peerings` exist, and the last region has Calico's default ASN."""
    *others, west = WORLD.configuration.identities
    defaults = {
        "as_number": 64500,
        "has_default_as": True,
        "has_bgp_configuration": False,
        "advertised_service_cidrs": (),
    }
    return replace(WORLD.configuration, identities=(*others, replace(west, **defaults | identity)), peerings=peerings)


def peering(region, subnet_of, as_number):
    return BgpPeering(region.name, "peer", peer_ip=subnet_of.node_cidr[10], as_number=as_number)


@pytest.mark.parametrize(
    ("configuration", "is_fix"),
    [
        (with_default_as(), True),
        (with_default_as(peering(WEST, EAST, EAST.as_number), peering(EAST, WEST, WEST.as_number)), True),
        (with_default_as(BgpPeering(WEST.name, "peer", peer_selector="all()")), True),
        (with_default_as(peering(EAST, WEST, WEST.as_number), has_default_as=False), True),
        (with_default_as(has_default_as=False), False),
        (with_default_as(peering(EAST, WEST, 64500)), False),
        (with_default_as(peering(WEST, WEST, 65000)), False),
        (with_default_as(peering(WEST, EAST, 65000)), False),
        (with_default_as(BgpPeering(WEST.name, "peer", peer_ip=address("192.0.2.1"), as_number=EAST.as_number)), False),
        (with_default_as(incomplete_fields=("asNumber",)), False),
        (replace(with_default_as(), identities=with_default_as().identities[1:]), False),
    ],
)
def test_an_as_number_changes_only_if_no_peer_can_depend_on_it(configuration, is_fix):
    advice = as_number_advice(WORLD.plan, configuration.identity(WEST.name), configuration, WORLD.inventory)

    assert isinstance(advice, Fix) is is_fix


def test_advertising_the_service_cidr_leaves_the_as_number_alone():
    unplanned, planned = (with_default_as(as_number=number).identity(WEST.name) for number in (64500, WEST.as_number))

    (command,) = service_cidr_advice(WORLD.plan, planned, WORLD.inventory).commands

    assert "asNumber" not in command.stdin
    assert isinstance(service_cidr_advice(WORLD.plan, unplanned, WORLD.inventory), NextCheck)


def test_a_service_cidr_without_the_clusters_services_is_not_advertised():
    plan = replace(WORLD.plan, regions=(*WORLD.plan.regions[:2], replace(WEST, service_cidr=network("10.201.0.0/16"))))
    identity = with_default_as().identity(WEST.name)

    assert isinstance(
        service_cidr_advice(plan, replace(identity, as_number=WEST.as_number), WORLD.inventory), NextCheck
    )
    assert "10.201" not in str(as_number_advice(plan, identity, with_default_as(), WORLD.inventory))


@pytest.mark.parametrize(("accepted", "kind"), [((), Fix), ((next(WEST.node_cidr.subnets()),), NextCheck)])
def test_a_tunnel_source_is_added_only_for_a_node_that_is_dropped(accepted, kind):
    def without_west(identity):
        kept = [cidr for cidr in identity.accepted_tunnel_sources if cidr != WEST.node_cidr]
        return replace(identity, accepted_tunnel_sources=(*kept, *accepted))

    world = WORLD.edit("configuration", "identities", without_west, where(region=EAST.name))

    assert {type(finding.advice) for finding in verdicts(world)["NET-ROUTE-015"].violations if finding.advice} == {kind}


@pytest.mark.parametrize(("has_default_as", "kind"), [(True, Fix), (False, NextCheck)])
def test_a_peer_gets_only_an_as_number_that_its_cluster_will_have(has_default_as, kind):
    peerings = Peerings(WORLD.plan, WORLD.inventory, with_default_as(has_default_as=has_default_as))

    assert isinstance(peerings.peer_with(EAST, WEST), kind)


@pytest.mark.parametrize(("kubeconfigs", "has_script"), [(("a", "a"), True), (("a", "b"), False)])
def test_two_clusters_are_connected_only_through_one_kubeconfig(kubeconfigs, has_script):
    regions = EAST.name, WEST.name
    clusters = tuple(ClusterHandle(region, file, region) for region, file in zip(regions, kubeconfigs, strict=True))
    fleet = replace(FLEET, clusters=clusters, identities=tuple(ClusterIdentity(name, uid=name) for name in regions))
    connect = MeshConnect(EAST.name, "kube-system", WEST.name, ("10.2.1.4:32379",))

    assert bool(fix_script([connect], fleet, Inventory((), (), ()))) is has_script


def test_new_reflectors_are_nodes_without_a_database_pod():
    first, *others = nodes = [replace(node, labels=()) for node in WORLD.inventory.nodes if node.region == WEST.name]
    plan = replace(WORLD.plan, database=FLEET.plan.database)
    pod = Pod(WEST.name, plan.database.namespace(WEST.name), "db-0", first.name, None, False, "Running", True)
    configuration = replace(WORLD.configuration, peerings=(), node_overrides=())

    assert Peerings(plan, Inventory(tuple(nodes), (pod,), ()), configuration).speakers(WEST) == others


@pytest.mark.parametrize("kind", FixKind)
def test_a_fix_that_can_interrupt_a_member_says_what_is_known_of_the_database(kind):
    impact = Advisor(FLEET.plan).impact(kind)

    assert ("does not know whether the database tolerates" in impact) is kind.interrupts_members


def event(reason, minutes, message=""):
    time = (datetime.now(UTC) + timedelta(minutes=minutes)).isoformat()
    return {"involvedObject": {"uid": "1"}, "reason": reason, "message": message, "lastTimestamp": time}


@pytest.mark.parametrize(
    ("minutes", "secret", "state"),
    [
        (-1, "node", State.VOLUME_MISSING),
        (-1, "other", State.NO_SANDBOX),
        (-60, "node", State.STARTING),
        (60 * 24, "node", State.NO_SANDBOX),
    ],
)
def test_an_event_counts_only_in_the_time_of_the_state_and_for_a_mounted_secret(minutes, secret, state):
    pod = {
        "metadata": {"uid": "1", "creationTimestamp": event("", -10)["lastTimestamp"]},
        "spec": {"volumes": [{"name": "certs", "secret": {"secretName": "node"}}]},
    }
    events = [event("FailedMount", minutes, f'for volume "certs" : secret "{secret}" not found')]
    if state is not State.STARTING:
        events.append(event("FailedCreatePodSandBox", -5))

    assert pod_problem(pod, events).state is state


@pytest.mark.parametrize(
    "target",
    [
        "tcp(db:3306)/shop",
        "unix(/run/db.sock)",
        "(db:3306)/shop",
        "/shop",
        "db.example:5432",
        "db.example/shop",
        "[fd00::1]:5432",
    ],
)
@pytest.mark.parametrize("password", ["s3cret", "s3,c@(ret", "x" * 200], ids=len)
def test_a_password_without_a_scheme_is_masked(target, password):
    assert redact(f"dsn app:{password}@{target}") == f"dsn app:REDACTED@{target}"


@pytest.mark.parametrize(
    "text",
    [
        "cilium:v1.19.4@sha256:0123abcd",
        "oidc:alice@example.org",
        "oidc:alice@prod/eu",
        "listen:unix:@/run/x",
        "a.b:26257,root@e.f:26257",
    ],
)
def test_a_digest_and_a_user_name_are_not_passwords(text):
    assert redact(text) == text
