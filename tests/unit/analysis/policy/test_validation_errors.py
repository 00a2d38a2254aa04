"""A stored policy is validated as its own kind: one that is taken for invalid is not relied on."""

import pytest

from meshproof.analysis.policy.model import Policy, PolicyKind
from meshproof.analysis.policy.undeclared.allowed import find_validation_error


@pytest.mark.parametrize(
    ("kind", "namespace", "invalid"),
    [(PolicyKind.NETWORK_POLICY, "database", False), (PolicyKind.GLOBAL_NETWORK_POLICY, "", True)],
)
def test_only_a_global_policy_must_name_the_namespace_of_a_service(kind, namespace, invalid):
    spec = {"egress": [{"action": "Allow", "destination": {"services": {"name": "backup"}}}]}
    assert bool(find_validation_error(None, Policy("east", kind, "backup", (spec,), namespace))) is invalid
