"""The exit code and the first line of a run: scope, SHOULD requirements, waivers and replays."""

from __future__ import annotations

from datetime import date

import pytest

from analysis.core.plan import GateScope, Waiver

pytest_plugins = ["pytester"]


def check(requirement, verdict="met()", *, mark="", name="it"):
    return f"""
{"@pytest.mark." + mark if mark else ""}
@pytest.mark.requirement("{requirement}")
def test_{name}_{requirement.replace("-", "_")}(facts, require):
    assert facts.inventory
    require({verdict})
"""


def declare(project, **plan):
    project.settings(f"{{'capabilities': frozenset(), 'plan': {plan!r}}}")


def waiver(subject, expiry=date.max):
    return Waiver("NET-ADDR-002", subject, "renumbering is planned", "network-team", expiry)


def reports(project, result):
    files = ("compliance.md", "compliance.json", "junit.xml", "allure-results/environment.properties")
    return [str(result.stdout), *((project.folder / name).read_text(encoding="utf-8") for name in files)]


MET = check("NET-ADDR-001")
OPT_IN = check("NET-ROUTE-021")
NO_HOST_NETWORK = check("NET-ROUTE-008", mark='needs("node-probes")')


@pytest.mark.parametrize("suite", [OPT_IN, check("NET-ROUTE-005")], ids=["not tested", "not applicable"])
def test_a_run_that_verified_nothing_fails(project, suite):
    declare(project, scope=GateScope(exclude=("all",)))
    project.suite(suite)
    assert project.run().ret == 11
    assert project.compliance["summary"].startswith("FAILED: 0 of 7 verified")


def test_the_first_line_gives_coverage_and_what_enables_the_rest(project):
    declare(project)
    project.suite(MET + OPT_IN)
    result = project.run()
    line = "INCOMPLETE: 1 of 7 verified. Not tested: 5 (not selected in this run), 1 (needs --allow-disruption)."
    assert result.ret == 0
    result.stdout.fnmatch_lines(["*= requirements =*", line], consecutive=True)
    assert (project.folder / "compliance.md").read_text().startswith(f"**{line}**")


@pytest.mark.parametrize(
    ("suite", "scope", "arguments", "code"),
    [
        (NO_HOST_NETWORK, GateScope(), (), 11),
        (NO_HOST_NETWORK, GateScope(exclude=("NET-ROUTE",)), (), 0),
        (NO_HOST_NETWORK, GateScope(include=("NET-ROUTE-008",), exclude=("NET-ROUTE",)), (), 11),
        (OPT_IN, GateScope(include=("NET-ROUTE-021",)), (), 11),
        (OPT_IN, GateScope(include=("NET-ROUTE-021",)), ("-k", "ADDR"), 11),
        (OPT_IN, GateScope(include=("all",)), ("--requirement=NET-ADDR-001",), 0),
        (OPT_IN, GateScope(), ("--requirement=NET-ADDR-001", "--requirement=NET-ROUTE-021"), 11),
        ("", GateScope(), ("suites",), 11),
        (check("NET-POD-001", "violated()"), GateScope(exclude=("NET-POD",)), (), 1),
        (check("NET-POD-013", "violated()"), GateScope(), (), 0),
        (check("NET-POD-013", "violated()"), GateScope(), ("--gate=all",), 1),
        (check("NET-POD-013", "unclear()"), GateScope(), ("--gate=all",), 11),
    ],
    ids=[
        "a MUST in the default scope",
        "excluded",
        "the id wins over its area",
        "an included opt-in",
        "deselecting does not shrink a declared scope",
        "--requirement replaces the scope",
        "a requested opt-in",
        "checks are missing from a whole run",
        "excluding hides no violation",
        "a violated SHOULD",
        "a violated SHOULD with --gate all",
        "an inconclusive SHOULD with --gate all",
    ],
)
def test_exit_code(project, suite, scope, arguments, code):
    declare(project, scope=scope)
    project.suite(MET + suite)
    assert project.run(*arguments).ret == code


def test_a_requirement_is_met_by_all_of_its_checks_or_not_at_all(project):
    declare(project)
    cloud = 'needs("cloud-network")'
    project.suite(
        MET
        + check("NET-ADDR-001", mark=cloud, name="cloud")
        + check("NET-ADDR-002")
        + check("NET-ADDR-002", mark=f"{cloud}\n@pytest.mark.supplementary", name="cloud")
        + check("NET-ADDR-003")
        + check("NET-ADDR-003", "violated()", name="omitted")
    )
    project.run("-k", "not omitted")
    assert [project.verdict(f"NET-ADDR-00{n}") for n in (1, 2, 3)] == ["not-tested", "met", "not-covered"]


def test_a_missing_permission_or_section_is_not_tested(project):
    declare(project)
    denied = 'Finding("Secrets", "", str(ApiError("east", "GET /secrets", 403, "forbidden")))'
    project.suite(
        "from kube.errors import ApiError"
        + MET
        + check("NET-ADDR-002", f'conclude(expected="", examined=1, gaps=[{denied}])')
        + check("NET-ADDR-003", "unclear()", mark='may_need("node-shell")')
    )
    assert project.run().ret == 11
    assert project.compliance["gate"]["blocking"] == ["NET-ADDR-002"]
    assert "1 (needs an RBAC permission), 1 (needs the ssh section)" in project.compliance["summary"]


def test_a_waiver_is_in_every_report_and_never_met(project):
    declare(project, waivers=(waiver("us-east-1/*"),))
    project.suite(MET + check("NET-ADDR-002", "violated(2)"))
    result = project.run("-n", "1", apart=True)
    assert result.ret == 0
    result.assert_outcomes(passed=1, skipped=1)
    assert project.verdict("NET-ADDR-002") == "waived"
    assert project.compliance["waivers"][0]["status"] == "applied"
    for text in reports(project, result):
        assert all(part in text for part in ("1 of 7 verified, 1 waived", "renumbering is planned", "network-team"))


WITH_A_GAP = 'conclude(expected="", examined=1, violations=violated().findings, gaps=[Finding("west", "", "timeout")])'


@pytest.mark.parametrize(
    ("given", "verdict", "result"),
    [
        (waiver("us-east-1/node-0"), "violated(2)", ("violated", 1, "applied")),
        (waiver("us-east-1/node"), "violated()", ("violated", 1, "unused")),
        (waiver("*"), WITH_A_GAP, ("inconclusive", 11, "applied")),
        (waiver("*"), "unclear()", ("inconclusive", 11, "unused")),
        (waiver("*", date(2020, 1, 1)), "violated()", ("violated", 1, "expired")),
        (waiver("*", date(2020, 1, 1)), "met()", ("met", 1, "expired")),
    ],
    ids=["another object", "a prefix", "a gap beside it", "a gap alone", "expired", "expired and unused"],
)
def test_what_a_waiver_does_not_cover(project, given, verdict, result):
    declare(project, waivers=(given,))
    project.suite(MET + check("NET-ADDR-002", verdict))
    code = project.run().ret
    assert (project.verdict("NET-ADDR-002"), code, project.compliance["waivers"][0]["status"]) == result


def test_a_replay_names_the_original_run_in_every_report(project):
    project.suite(MET)
    project.run()
    original = project.compliance["run"]
    for _ in ("the run", "its replay"):
        result = project.run("--replay", "reports/latest")
        assert result.ret == 0
        assert project.compliance["run"]["replay_of"] == {"run": original["id"], "start": original["start"]}
        for text in reports(project, result):
            assert f"REPLAY of run {original['id']} from {original['start'][:10]}" in text


@pytest.mark.parametrize(
    ("name", "change"),
    [
        ("fleet.json", lambda path: path.write_text(path.read_text().replace('"rto": "PT30S"', '"rto": "PT59S"'))),
        ("facts/inventory.json", lambda path: path.unlink()),
        ("facts/routing.json", lambda path: path.write_text("{}")),
        ("manifest.json", lambda path: path.unlink()),
        ("manifest.json", lambda path: path.write_text("[]")),
    ],
)
def test_a_modified_recording_is_refused(project, name, change):
    project.suite(MET)
    project.run()
    change(project.folder / name)
    result = project.run("--replay", "reports/latest")
    assert result.ret == 4
    result.stderr.fnmatch_lines([f"*--replay*{name}*replay an unmodified copy"])


@pytest.mark.parametrize("mark", ["", 'needs("bgp")'], ids=["waived", "not applicable"])
def test_deselecting_a_check_fails_a_declared_scope_whatever_the_others_say(project, mark):
    declare(project, scope=GateScope(include=("NET-ADDR-002",)), waivers=(waiver("us-east-1/node-0"),))
    omitted = check("NET-ADDR-002", "violated(2)", name="omitted")
    project.suite(MET + check("NET-ADDR-002", "violated()", mark=mark) + omitted)
    assert project.run("-k", "not omitted").ret == 11
    assert project.verdict("NET-ADDR-002") == "not-covered"
