"""Policies and engine settings that open or close the database, read by the observer and judged.

The probes stay as recorded, because none of them uses a peer and port that a case opens. The subjects `ingress`,
`egress` and `internal` are the parts of NET-POL-011, 013 and 007 that need no probes, and `tunnel` is
that of NET-UNDR-010.
"""

from dataclasses import replace
from pathlib import Path

import pytest

from meshproof.analysis.policy.conformance.closed_world import undeclared_flow_findings
from meshproof.analysis.policy.model import Direction
from meshproof.model.cni import Cni, Encapsulation
from meshproof.model.facts import Enforcement
from meshproof.model.fleet import Fleet
from meshproof.model.plan import PolicyRole
from meshproof.probes.observers.policy.objects import read_policies
from meshproof.probes.runtime.clusters import Clusters
from tests.cases.harness import judge, read_case, twins
from tests.cases.isolation.recorded_api import RecordedApi
from tests.cases.manifests.fake_cluster import merged
from tests.cases.tool_output.test_tool_output import Recording
from tests.topologies import vary

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
DIRECTIONS = {"ingress": Direction.INGRESS, "egress": Direction.EGRESS, "internal": None}


def patched(case, patch):
    """Merge, but keep the nulls of `objects`: they remove recorded objects."""
    result = merged(case, patch)
    gone = {title: None for source in (case, patch) for title, body in source.get("objects", {}).items() if not body}
    return result | {"objects": gone | result.get("objects", {})}


def cases():
    for path in sorted(HERE.glob("*.yaml")):
        own = read_case(path)
        case = patched(read_case(HERE / own["extends"]) if "extends" in own else {}, own)
        yield pytest.param(case, id=path.stem)
        for name, patch in twins(own).items():
            yield pytest.param(patched({**case, "right": {}}, patch), id=f"{path.stem}-{name}")


def observe(case):
    recording = Recording(case["recording"])
    plan, recorded = recording.plan, recording.policies
    roles = (
        PolicyRole(role.name, role.label, **case.get("roles", {}).get(role.name, {})) for role in plan.policy.roles
    )
    roles = tuple(replace(role, namespaces=tuple(role.namespaces)) for role in roles)
    plan = vary(plan, cni=Cni(case.get("cni", plan.cni)), policy=replace(plan.policy, all_roles=roles))
    plan = vary(plan, encapsulation=Encapsulation(case.get("encapsulation", plan.encapsulation)))
    clusters = {region.name: RecordedApi(recorded, region.name, case) for region in plan.regions}
    mesh = Clusters(Fleet(plan, "cases", tuple(clusters.values()), frozenset()), "cases")
    mesh.cluster = clusters.__getitem__
    read = read_policies(mesh)
    remotes = recorded.remotes if plan.cni is Cni.CILIUM_CLUSTERMESH else read.remotes
    recording.policies = replace(read, remotes=remotes, transient=recorded.transient)
    return plan, recording


def result(subject, plan, facts):
    if subject == "tunnel":
        return judge("NET-UNDR-010", plan, facts, without=["node-probes"])
    if subject not in DIRECTIONS:
        return judge(subject, plan, facts)
    violations, gaps = undeclared_flow_findings(plan, facts.policies, Enforcement((), ()), DIRECTIONS[subject])
    return "violated" if violations else "inconclusive" if gaps else "met", str([*violations, *gaps])


@pytest.mark.parametrize("case", list(cases()))
def test_isolation(case):
    plan, facts = observe(case)
    results = {subject: result(subject, plan, facts) for subject in case["right"]}
    for subject, (value, reason) in results.items():
        assert value in case["right"][subject].split(" or "), f"{subject}: {reason}"
    assert case.get("names", "") in " ".join(reason for _, reason in results.values())
