"""Check WireGuard and IPsec with packet captures."""

import pytest

from meshproof.analysis.mtu.encryption import judge_encrypted


@pytest.mark.requirement("NET-MTU-012")
def test_no_cleartext_between_clusters(plan, facts, require):
    require(judge_encrypted(plan, facts.inventory, facts.encapsulation))
