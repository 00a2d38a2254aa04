"""What a check declares."""

import pytest

from meshproof import requirement
from meshproof.judge.checks import Check
from meshproof.model.fleet import Capability


@pytest.mark.parametrize(("refined_by", "needs"), [([], {Capability.CNI_AGENTS}), (["forwarding"], set())])
def test_facts_that_only_refine_a_verdict_do_not_keep_its_check_from_running(refined_by, needs):
    @requirement("NET-POL-009", refined_by=refined_by)
    def check(forwarding): ...

    assert Check.of(check).needs == needs
