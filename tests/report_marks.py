"""Compare the marks in compliance.html with the decisions of the findings. Every replay of a recording does this."""

import json
import re

from meshproof.judge.results import MAX_FINDINGS

SUBJECTS = {
    "topology": ("NET-ADDR-013", "NET-UNDR-006", "NET-ROUTE-006", "MESH-CP-002", "NET-POD-00", "NET-MTU-002"),
    "matrices": ("NET-UNDR-006", "NET-POD", "NET-MTU-002"),
    "policy": ("NET-POL",),
    "outages": ("DB-SURV",),
    "survival": ("DB-SURV-012",),
    "changes": (),
}
"""By section, the starts of the ids whose decisions it may show."""


def _marks(html):
    classes = {name for names in re.findall(r' class="([^"]*)"', html) for name in names.split()}
    return classes & {"failed", "undecided"}


def _decided(row):
    """Return the marks that a requirement which fails the default gate can have."""
    marks = set() if row["verdict"] == "violated" else {"undecided"}
    for check in (test for test in row["tests"] if test["fails_gate"]):
        statuses = {finding["decision"]["status"] for finding in check["findings"] if finding["decision"]}
        if "fails" in statuses:
            marks.add("failed")
        if "undecided" in statuses or check["verdict"] != "violated" or len(check["findings"]) == MAX_FINDINGS:
            marks.add("undecided")
    return marks


def assert_marks_follow_decisions(folder):
    """Assert that no failed or undecided mark lacks such a decision, and that whatever fails the gate has a mark."""
    report = json.loads((folder / "compliance.json").read_text(encoding="utf-8"))
    page = (folder / "compliance.html").read_text(encoding="utf-8")
    decided = {row["id"]: _decided(row) for row in report["requirements"] if row["id"] in report["gate"]["blocking"]}
    assert _marks(page) <= set().union(*decided.values())
    for name, ids in SUBJECTS.items():
        (section,) = re.findall(f'<section id="{name}">.*?</section>', page, re.DOTALL)
        assert _marks(section) <= {
            mark for requirement in decided if requirement.startswith(ids) for mark in decided[requirement]
        }, name
    rows = dict(re.findall(r'<summary class="requirement"><span class="id">(.*?)</span>(.*?</span>)', page))
    shown = {requirement: _marks(row) for requirement, row in rows.items() if _marks(row)}
    assert shown.keys() == decided.keys()
    assert all(shown[requirement] <= decided[requirement] for requirement in shown)
    if any((answer["question"], answer["answer"]) == ("survival", "no") for answer in report["answers"]):
        assert not re.search(r'survive a region loss</small><b class="ok">', page)
    for listed in re.findall(r"<dt>Advisories</dt>.*?</dd>", page, re.DOTALL):
        assert not decided.keys() & set(re.findall(r'href="#(.*?)"', listed))
    advisories = [row for row in report["requirements"] if row["advisory"] and row["id"] not in decided]
    assert page.count('data-verdict="advisory"') == len(advisories)
    if not decided:
        counted = re.search(r"(\d+) advisor", report["gate"]["coverage"])
        assert len(advisories) == (int(counted[1]) if counted else 0)
