"""The generated RBAC manifest is sufficient and minimal, and preflight reports any missing permission."""

from contextlib import ExitStack
from dataclasses import replace
from functools import cache, partial
from itertools import product

import pytest

from meshproof.analysis.drift.kinds import OTHER_POLICIES
from meshproof.kube.errors import ApiError
from meshproof.kube.rate_limit import TokenBucket
from meshproof.lab.topology import aws_calico
from meshproof.model.fleet import Capability, Fleet
from meshproof.probes import preflight
from meshproof.probes.preflight import MissingPermissions
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.permissions import CALICO_GROUPS, CILIUM_GROUP, DatabaseNames
from tests.lab.polling import eventually

REGION = "us-east-1"
RBAC = "/apis/rbac.authorization.k8s.io/v1"
UNSERVED = {CALICO_GROUPS[1], CILIUM_GROUP, *(kind.group for kind in OTHER_POLICIES)}
"""The API groups that the lab lacks, and for which a run therefore needs no permission."""

FLEET = Fleet(aws_calico("lab").plan, "lab", (), frozenset(Capability))
NAMES = DatabaseNames(("cockroachdb",), ("cockroachdb-0",))
SERVED = [
    rule for role in preflight.roles(FLEET, REGION, names=NAMES) for rule in role.rules if rule.group not in UNSERVED
]
RULES = {str(rule): rule for rule in SERVED} | {str(rule): rule for rule in SERVED if not rule.optional}
"""A permission is required if any role requires it."""

ROLES = preflight.roles(replace(FLEET, outage_timer=True), REGION)
"""What the lab grants."""


@pytest.fixture(scope="module")
def verifier(fleet):
    """One region of the shared lab, accessed as the verifier."""
    capabilities = fleet.capabilities | {Capability.DATABASE}
    mesh = Clusters(replace(fleet, clusters=(fleet.cluster(REGION),), capabilities=capabilities), "rbac")
    yield mesh
    mesh.close()


@pytest.fixture(autouse=True)
def no_rate_limit(monkeypatch):
    """One client repeats the preflight check for every rule, which takes minutes at the rate of a run."""
    monkeypatch.setattr(TokenBucket, "acquire", lambda *_: None)


@pytest.fixture(scope="module")
def cached_review():
    return cache(preflight._allowed)


@pytest.fixture
def is_allowed(verifier, rule, cached_review, monkeypatch):
    """Review the test's rule. The tests share the reviews of other resources, whose rules they do not change."""
    review = preflight._allowed

    def shared_review(cluster, other):
        return (review if other.resource == rule.resource else cached_review)(cluster, other)

    monkeypatch.setattr(preflight, "_allowed", shared_review)
    yield (review_rule := partial(review, verifier.cluster(REGION), rule))
    assert eventually(review_rule)


def without(role, rule):
    """Return the role without the rule's permission."""
    removed = (rule.group, rule.resource, rule.verb)
    kept = [
        {"apiGroups": [group], "resources": [resource], "verbs": [verb]}
        for granted in role["rules"]
        for group, resource, verb in product(granted["apiGroups"], granted["resources"], granted["verbs"])
        if (group, resource, verb) != removed
    ]
    return role | {"rules": kept}


def granting(rule):
    """Return the paths of the roles that grant the permission, in its namespace or in the whole cluster."""
    scopes = {str(replace(rule, namespace=None)): "clusterroles"}
    if rule.namespace:
        scopes[str(rule)] = f"namespaces/{rule.namespace}/roles"
    scopes |= {text.replace(f"/{rule.name} ", " "): path for text, path in scopes.items()}
    return {
        f"{RBAC}/{scopes[rule]}/meshproof-{role.name}"
        for role in ROLES
        for rule in map(str, role.rules)
        if rule in scopes
    }


def test_generated_roles_are_sufficient(verifier):
    preflight.check(verifier)


def test_verifier_cannot_list_secrets(verifier):
    cluster = verifier.cluster(REGION)

    assert cluster.items("/api/v1/nodes")
    with pytest.raises(ApiError, match="403"):
        cluster.items("/api/v1/secrets")


@pytest.mark.parametrize("rule", RULES.values(), ids=str)
def test_preflight_reports_missing_rule(admin, verifier, rule, is_allowed):
    with ExitStack() as restore:
        for path in granting(rule):
            role = admin.get(REGION, path)
            restore.callback(admin.replace, REGION, path, role)
            admin.replace(REGION, path, without(role, rule))
        if rule.resource == "selfsubjectaccessreviews":  # granted to every authenticated user
            preflight.check(verifier)
            return
        assert eventually(lambda: not is_allowed())
        if rule.optional:
            preflight.check(verifier)
            assert rule in preflight.denied_optional_rules(verifier, verifier.cluster(REGION))
        else:
            with pytest.raises(MissingPermissions) as caught:
                preflight.check(verifier)
            assert str(rule) in str(caught.value)
            assert f"--region {REGION} --disruption --apply" in str(caught.value)
