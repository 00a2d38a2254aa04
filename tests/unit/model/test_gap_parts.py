"""A misspelt part of a fact family is an error, never a verdict."""

import copy
from dataclasses import dataclass, replace

import pytest

from meshproof import FactFamily, Gap, gap_findings, observer
from meshproof.storage.serialization import from_json, to_json


@dataclass(frozen=True)
class Volumes(FactFamily):
    EXTRA_PARTS = ("snapshots",)

    claims: tuple[str, ...] = ()
    gaps: tuple[Gap, ...] = ()


CLAIMS = Gap("east", "claims", "timed out", ("claims",))
SNAPSHOTS = Gap("east", "snapshots", "timed out", ("snapshots",))
EVERYTHING = Gap("west", "volumes", "timed out")


def test_parts_select_gaps():
    facts = Volumes(gaps=(CLAIMS, SNAPSHOTS, EVERYTHING))
    assert facts.gaps_in("claims") == [CLAIMS, EVERYTHING]
    assert facts.gaps_naming("snapshots") == [SNAPSHOTS]
    assert gap_findings(facts.gaps, "claims") == gap_findings([CLAIMS, EVERYTHING])


@pytest.mark.parametrize("gaps", [(), (CLAIMS,)])
@pytest.mark.parametrize("copied", [replace, copy.deepcopy, lambda facts: from_json(Volumes, to_json(facts))])
def test_a_check_cannot_name_an_unknown_part(gaps, copied):
    facts = copied(Volumes(gaps=gaps))
    for query in (facts.gaps_in, facts.gaps_naming, lambda part: gap_findings(facts.gaps, part)):
        with pytest.raises(ValueError, match="Volumes has no part 'claim': expected one of claims, snapshots"):
            query("claim")


@pytest.mark.parametrize("parts", [("claim",), ("gaps",), "claims"])
def test_an_observer_cannot_name_an_unknown_part(parts):
    with pytest.raises(ValueError, match="Volumes has no part"):
        Volumes(gaps=(replace(CLAIMS, parts=parts),))


def test_a_recording_cannot_name_an_unknown_part():
    with pytest.raises(ValueError, match="Volumes has no part 'backups'"):
        from_json(Volumes, to_json(Volumes(gaps=(SNAPSHOTS,))).replace("snapshots", "backups"))


def test_parts_need_a_family():
    with pytest.raises(TypeError, match="FactFamily"):
        gap_findings([CLAIMS], "claims")


def test_facts_with_gaps_must_be_a_family():
    @dataclass(frozen=True)
    class Plain:
        gaps: tuple[Gap, ...]

    def observe(_clusters, _probe_set) -> Plain:
        return Plain(())

    with pytest.raises(ValueError, match="Plain has gaps"):
        observer("plain")(observe)
