"""Facts of a fleet whose intent, policies and probe results agree, and helpers to modify them."""

import json
from dataclasses import replace
from functools import cache
from ipaddress import IPv4Network

from meshproof.judge.evaluation import empty_facts
from meshproof.lab.topology import DCS_ROLE
from meshproof.model.facts import (
    Admission,
    Enforcement,
    FlowTrial,
    LabelledNamespace,
    Participant,
    PeerKind,
    Policies,
    PolicyEndpoint,
    PolicyObject,
    PortScan,
    ProbeMode,
    ProbeOutcome,
    RemoteEndpoints,
)
from meshproof.model.plan import CLIENT, DATABASE
from meshproof.suites.policy import test_allowed
from tests.topologies import aws_calico

LAB = aws_calico("demo").plan
PLAN = replace(LAB, database=replace(LAB.database, replicas=3))
INTENT = PLAN.policy
REGIONS = tuple(region.name for region in PLAN.regions)
EAST, MIDDLE, WEST = REGIONS
SQL, CONSOLE = PLAN.database.ports
OTHER_PORT, ETCD, PROBE_PORT = 9999, 2379, 40000
LISTENING = tuple((protocol, port) for protocol in ("TCP", "UDP") for port in (SQL, CONSOLE, OTHER_PORT, ETCD, 53))
PROBES = "meshproof"
SELECTOR = f"geography in {{{', '.join(map(repr, REGIONS))}}} && app == 'cockroachdb'"


def address(region, number):
    return PLAN.region(region).pod_cidr[number]


def _participants():
    for region in REGIONS:
        for number, role in ((10, DATABASE), (11, DATABASE), (20, CLIENT), (30, DCS_ROLE)):
            yield Participant(
                region,
                PeerKind.ROLE,
                f"{role}-{number}",
                address(region, number),
                role,
                f"{region}-node-2",
                PROBES,
                LISTENING,
            )
        yield Participant(
            region, PeerKind.NO_ROLE, "no-role", address(region, 40), "", f"{region}-node-2", PROBES, LISTENING
        )
        yield Participant(
            region, PeerKind.MEMBER, "cockroachdb-0", address(region, 50), DATABASE, f"{region}-node-3", region
        )
        yield Participant(region, PeerKind.NODE, f"{region}-node-4", PLAN.region(region).node_cidr[4])
        yield Participant(region, PeerKind.DNS, "kube-dns", address(region, 60), namespace="kube-system")
    yield Participant("", PeerKind.OUTSIDE, "egress", PLAN.egress.address)


PARTICIPANTS = tuple(_participants())


def find(region, party, role="", index=0):
    """Return the index of a participant."""
    return [
        number for number, pod in enumerate(PARTICIPANTS) if (pod.region, pod.kind, pod.role) == (region, party, role)
    ][index]


def role(region, name=DATABASE, index=0):
    return find(region, PeerKind.ROLE, name, index)


def no_role(region):
    return find(region, PeerKind.NO_ROLE)


def member(region):
    return find(region, PeerKind.MEMBER, DATABASE)


def passed(source, target, port, protocol="TCP", **fields):
    received = True if (protocol, port) in PARTICIPANTS[target].listening else None
    return FlowTrial(source, target, protocol, port, ProbeOutcome.OPEN, received=received, **fields)


def blocked(source, target, port, protocol="TCP", **fields):
    received = False if (protocol, port) in PARTICIPANTS[target].listening else None
    values = {"received": received, "control": True, **fields}
    return FlowTrial(source, target, protocol, port, ProbeOutcome.DROPPED, **values)


def _trials():
    outside = find("", PeerKind.OUTSIDE)
    for source in REGIONS:
        for target in REGIONS:
            index = int(source == target)
            for port in (SQL, CONSOLE):
                yield passed(role(source), role(target, index=index), port)
                yield passed(role(source, CLIENT), role(target), port)
                yield blocked(no_role(source), role(target), port)
                yield blocked(no_role(source), member(target), port)
            yield blocked(role(source), role(target, index=index), OTHER_PORT)
            yield blocked(role(source), role(target, index=index), SQL, "UDP")
            yield blocked(role(source), no_role(target), OTHER_PORT)
            if source != target:
                yield passed(no_role(source), no_role(target), SQL)
                yield passed(no_role(source), no_role(target), OTHER_PORT, "UDP")
                yield blocked(find(source, PeerKind.NODE), role(target), SQL, mode=ProbeMode.NODE)
                yield passed(role(source), find(target, PeerKind.DNS), 53)
        yield passed(role(source), role(source, DCS_ROLE), ETCD)
        yield passed(role(source), find(source, PeerKind.DNS), 53, "UDP")
        yield passed(role(source), find(source, PeerKind.DNS), 53)
        yield blocked(role(source), outside, PLAN.egress.port)
        yield blocked(no_role(source), role(source, CLIENT), PROBE_PORT, "UDP", received=False, mode=ProbeMode.SPOOFED)
        yield blocked(no_role(source), role(source), SQL, mode=ProbeMode.FRAGMENTED)
        yield blocked(no_role(source), role(source), OTHER_PORT, mode=ProbeMode.NODE_PORT)
        for mode in (ProbeMode.LABELLED_LATER, ProbeMode.NEW_POD):
            if mode is ProbeMode.LABELLED_LATER:
                yield passed(no_role(source), role(source), SQL, mode=mode, before_labelling=True)
            yield passed(role(source), role(source, index=1), SQL, mode=mode, detail="after the label")
            yield blocked(no_role(source), role(source), SQL, mode=mode, detail="after the label")
        yield passed(no_role(source), role(source), SQL, mode=ProbeMode.ESTABLISHED)


def _sweeps():
    for source in REGIONS:
        target = REGIONS[(REGIONS.index(source) + 1) % len(REGIONS)]
        yield PortScan(role(source), role(target), "TCP", 1, 65535, (CONSOLE, SQL))


@cache
def enforcement():
    """Return probe results that match the intent."""
    return Enforcement(PARTICIPANTS, tuple(_trials()), tuple(_sweeps()))


def policy_spec(region):
    """Return the spec of a correct policy for a region."""
    ports = [SQL, CONSOLE]
    dns = {
        "selector": "k8s-app == 'kube-dns'",
        "namespaceSelector": "projectcalico.org/name == 'kube-system'",
        "ports": [53],
    }
    return {
        "order": 100,
        "selector": f"app == 'cockroachdb' && geography == '{region}'",
        "types": ["Ingress", "Egress"],
        "ingress": [
            {"action": "Allow", "protocol": "TCP", "source": {"selector": SELECTOR}, "destination": {"ports": ports}},
            {
                "action": "Allow",
                "protocol": "TCP",
                "source": {"selector": "app == 'cockroachdb-client'"},
                "destination": {"ports": ports},
            },
        ],
        "egress": [
            {"action": "Allow", "protocol": "UDP", "destination": dns},
            {"action": "Allow", "protocol": "TCP", "destination": dns},
            {"action": "Allow", "protocol": "TCP", "destination": {"selector": SELECTOR, "ports": ports}},
            {
                "action": "Allow",
                "protocol": "TCP",
                "destination": {
                    "selector": "app == 'database-store'",
                    "nets": [str(PLAN.region(region).pod_cidr)],
                    "ports": [ETCD],
                },
            },
        ],
    }


def policy_object(region, spec=None, name="crdb-geography-isolation", kind="GlobalNetworkPolicy"):
    version = "projectcalico.org/v3"
    document = {"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec or policy_spec(region)}
    return PolicyObject(region, kind, version, "", name, json.dumps(document))


def _endpoints():
    for region in REGIONS:
        labels = tuple(INTENT.labels(DATABASE, region).items())
        for number in range(PLAN.database.replicas):
            yield PolicyEndpoint(
                region,
                region,
                f"cockroachdb-{number}",
                f"{region}-node-{number + 2}",
                address(region, 50 + number),
                False,
                labels,
                "cockroachdb",
                template_labels=labels,
            )
        for number, namespace, name, pod_labels in (
            (60, "kube-system", "coredns", (("k8s-app", "kube-dns"),)),
            (70, "web", "front", (("app", "cockroachdb-client"),)),
            (71, "web", "other", ()),
            (72, region, "etcd-0", (("app", "database-store"),)),
        ):
            yield PolicyEndpoint(
                region, namespace, name, f"{region}-node-2", address(region, number), False, pod_labels, "default"
            )


@cache
def policies():
    """Return policies that match the intent, with federated remote endpoints."""
    objects = tuple(policy_object(region) for region in REGIONS)
    return Policies(
        objects,
        tuple(_endpoints()),
        tuple(
            LabelledNamespace(region, name, (("kubernetes.io/metadata.name", name),))
            for region in REGIONS
            for name in (region, "web", "kube-system", PROBES)
        ),
        (),
        tuple(Admission(item.region, item.kind, item.namespace, item.name, True) for item in objects),
        tuple(
            RemoteEndpoints(
                source,
                "",
                target,
                "federation",
                True,
                tuple(IPv4Network(address(target, 50 + number)) for number in range(PLAN.database.replicas)),
            )
            for source in REGIONS
            for target in REGIONS
            if source != target
        ),
    )


def change(facts, part, where, **fields):
    """Replace fields in the items of `part` that match `where`."""
    items = getattr(facts, part)
    assert any(where(item) for item in items), f"nothing to change in {part}"
    return replace(facts, **{part: tuple(replace(item, **fields) if where(item) else item for item in items)})


def without(facts, part, where):
    """Remove the items of `part` that match `where`."""
    items = getattr(facts, part)
    assert any(where(item) for item in items), f"nothing to take from {part}"
    return replace(facts, **{part: tuple(item for item in items if not where(item))})


def between(source, target, port=None, protocol=None, mode=ProbeMode.DIRECT):
    """Return a predicate for the trials from one participant to another."""
    return lambda trial: (
        (trial.source, trial.target, trial.mode) == (source, target, mode)
        and port in (None, trial.port)
        and protocol in (None, trial.protocol)
    )


def with_passed(facts, *args, **fields):
    """Mark the matching trials as passed."""
    return change(facts, "trials", between(*args, **fields), outcome=ProbeOutcome.OPEN, received=True)


def with_dropped(facts, *args, **fields):
    """Mark the matching trials as dropped."""
    return change(facts, "trials", between(*args, **fields), outcome=ProbeOutcome.DROPPED, received=False)


def check_dns(plan, objects, probes):
    return test_allowed.test_database_pods_reach_dns(plan, objects, probes, empty_facts("dns"))
