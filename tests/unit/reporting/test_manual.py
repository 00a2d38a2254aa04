"""The page of a requirement shows its entry."""

from dataclasses import astuple

import pytest

from meshproof.model.catalogue import load_catalogue
from meshproof.reporting.manual import requirement_page


def test_a_page_has_title_method_and_remedy():
    entry = load_catalogue().get("NET-ADDR-001")
    page = requirement_page(entry)
    assert page.startswith(f"# NET-ADDR-001\n\n{entry.title}\n")
    assert [text for text in (*astuple(entry.method), entry.remedy) if text not in page] == []


@pytest.mark.parametrize(
    ("requirement", "text"),
    [
        ("NET-ADDR-001", "**Needs:** underlay.cloud_facts"),
        ("NET-ADDR-001", "**Can cause:** `underlay-outage`"),
        ("NET-UNDR-013", "**Cloud:** azure"),
        ("NET-ROUTE-004", "**Level:** SHOULD"),
        ("NET-ROUTE-019", "**CNI:** cilium"),
        ("MESH-CP-002", "(cni.federation)"),
    ],
)
def test_a_page_shows_applicability_and_links(requirement, text):
    assert text in requirement_page(load_catalogue().get(requirement))
