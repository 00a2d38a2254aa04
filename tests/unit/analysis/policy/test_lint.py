"""The findings, messages, output formats and exit codes of `meshproof policy lint`."""

import json
from collections.abc import Callable
from io import StringIO
from pathlib import Path
from textwrap import dedent

import pytest

from meshproof.analysis.policy.lint.findings import CHECKS, LintLevel
from meshproof.analysis.policy.lint.manifests import InventoryError, read_inventory, read_manifests
from meshproof.analysis.policy.lint.report import COLOURED, as_text
from meshproof.analysis.policy.lint.run import LintResult, lint
from meshproof.cli.commands.policy import CLEAN, FINDINGS, USAGE
from meshproof.cli.main import main
from tests.unit.analysis.policy.vectors import load_vectors

SAMPLE = Path(__file__).parents[4] / "docs/guides/policy-sample.yaml"
Run = Callable[..., tuple[int, str]]

CALICO = """
    apiVersion: projectcalico.org/v3
    kind: GlobalNetworkPolicy
    metadata: {name: g}
    spec:
      selector: app == "db"
"""
CILIUM = """
    apiVersion: cilium.io/v2
    kind: CiliumNetworkPolicy
    metadata: {name: c, namespace: web}
    spec:
      endpointSelector: {matchLabels: {app: db}}
"""
KUBERNETES = """
    apiVersion: networking.k8s.io/v1
    kind: NetworkPolicy
    metadata: {name: k, namespace: web}
    spec:
      podSelector: {matchLabels: {app: db}}
"""


@pytest.fixture
def run(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Run:
    """Run the command in a temporary directory and return (exit code, output)."""
    monkeypatch.chdir(tmp_path)

    def command(*arguments: str) -> tuple[int, str]:
        code = main(["policy", "lint", *arguments])
        printed = capsys.readouterr()
        return code, printed.out + printed.err

    return command


def lint_texts(*texts: str) -> LintResult:
    return lint(manifest for text in texts for manifest in read_manifests("p.yaml", dedent(text)))


def finding_lines(*texts: str) -> list[tuple[str, int]]:
    """Return (rule id, line) per finding. The manifests above start with an empty line, so `apiVersion` is line 2."""
    return [(finding.check, finding.line) for finding in lint_texts(*texts).findings]


def test_explains_published_sample(run: Run) -> None:
    code, text = run(str(SAMPLE))
    output = " ".join(text.split())
    assert code == FINDINGS
    assert "Four rules (ingress 1 and 2, egress 1 and 2) can never match" in output
    assert 'The label geography cannot be both "us-east-2" and "us-west-1": a label has one value.' in output
    assert 'Use `geography == "us-east-2" || geography == "us-west-1"`' in output
    assert '`geography in {"us-east-2", "us-west-1"}`' in output
    assert "The policy effectively denies all ingress and egress" in output
    assert "cannot accept or open new connections. DNS is blocked too." in output
    assert "Fixing the rules is not enough: add a rule for DNS" in output
    assert "federation or a labelled GlobalNetworkSet" in output


def test_sample_matches_vector() -> None:
    (manifest,) = read_manifests("sample", SAMPLE.read_text(encoding="utf-8"))
    assert manifest.document["spec"] == load_vectors()["library"]["seed-s1"]["spec"]  # type: ignore[union-attr]


def test_valid_policy_has_no_findings(run: Run) -> None:
    good = load_vectors()["library"]["good-a"]
    object_ = {"apiVersion": "projectcalico.org/v3", "kind": "GlobalNetworkPolicy", "metadata": {"name": good["name"]}}
    Path("good.json").write_text(json.dumps(object_ | {"spec": good["spec"]}), encoding="utf-8")
    assert run("good.json") == (CLEAN, "1 object, no findings\n")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a: [1", [("not-yaml", 1)]),
        ("just words", [("no-object", 1)]),
        ("kind: NetworkPolicy\nmetadata: {name: x}", [("no-object", 1)]),
        (CALICO.replace("org/v3", "org/v2"), [("unknown-version", 2)]),
        (CALICO.replace("GlobalNetworkPolicy", "GlobalNetworkPolcy"), [("unknown-version", 3)]),
        (CALICO + "      order: 1\n      order: 2", [("repeated-field", 8)]),
        (CALICO + "      ingress: [{action: Allow, desination: {ports: [1]}}]", [("unknown-field", 7)]),
        (CALICO + "      ingress: [{action: allow}]", [("invalid", 7)]),
        (CALICO + "      ingress:\n      - action: Allow\n        source: {selector: a = 1}", [("invalid", 9)]),
        (CALICO + "      ingress: [{action: Allow, destination: {ports: [80]}}]", [("invalid", 7)]),
        (CALICO + "      ingress: [{action: Allow, protocol: TCP, destination: {ports: ['9:8']}}]", [("invalid", 7)]),
        (CALICO + "      preDNAT: true", [("invalid", 7)]),
        (CALICO.replace('app == "db"', "all()"), [("selects-host-endpoints", 6)]),
        (
            CALICO.replace('app == "db"', "all()").replace("GlobalNetworkPolicy", "StagedGlobalNetworkPolicy"),
            [("staged-not-enforced", 3)],
        ),
        (CALICO.replace('"db"', '"d b"'), [("impossible-value", 6)]),
        (CALICO + "      types: [Ingress]\n      egress: [{action: Deny}]", [("direction-not-in-types", 8)]),
        (
            CALICO + "      ingress:\n      - {action: Deny}\n      - {action: Allow}",
            [("denies-everything", 2), ("shadowed", 9)],
        ),
        (
            CALICO + "      types: [Egress]\n      egress: [{action: Allow, protocol: TCP, destination: {ports: [1]}}]",
            [("dns-blocked", 8)],
        ),
        (
            CALICO + "      ingress: [{action: Allow, source: {namespaceSelector: a != 'b'}}]",
            [("matches-non-namespaced", 7)],
        ),
        (KUBERNETES + "      ingress: [{form: []}]", [("unknown-field", 7)]),
        (KUBERNETES + "      ingress: [{from: [{}]}]", [("invalid", 7)]),
        (
            KUBERNETES + "      ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8, except: [11.0.0.0/8]}}]}]",
            [("invalid", 7)],
        ),
        (KUBERNETES + "      ingress: [{ports: [{port: http, endPort: 9}]}]", [("invalid", 7)]),
        (KUBERNETES + "      policyTypes: [Egress]\n      egress: [{ports: [{port: 443}]}]", [("dns-blocked", 8)]),
        (CALICO + "      types: Ingress", [("invalid", 7)]),
        (CALICO + "      ingress: [{protocol: TCP}]", [("invalid", 7)]),
        (CALICO + "      ingress: [{action: Allow, source: {services: {namespace: web}}}]", [("invalid", 7)]),
        (KUBERNETES.replace("app: db", "version: 1.10"), [("invalid", 6)]),
        (KUBERNETES + "      ingress: [{from: [{ipBlock: {cidr: 10.0.0.1}}]}]", [("invalid", 7)]),
        (CILIUM + "      ingress: [{toPorts: [{ports: [{port: 80}]}]}]", [("invalid", 7)]),
        (CILIUM + "      ingress:\n      -", [("invalid", 8)]),
        (CILIUM, [("invalid", 5)]),
        (CILIUM + "      ingress: [{fromEntities: [bogus]}]", [("invalid", 7)]),
        (
            "\napiVersion: cilium.io/v2\nkind: CiliumCIDRGroup\nmetadata: {name: g}\nspec: {externalCIDRs: [1.0.0.0]}",
            [("invalid", 5)],
        ),
        (CILIUM + "      ingress: [{fromEntities: [all], fromCIDR: [1.0.0.0/8]}]", [("invalid", 7)]),
        (CILIUM + "      ingress: [{}]", [("empty-rule", 7)]),
        (CILIUM + "      ingressDeny: [{toPorts: [{ports: [{port: '80'}], rules: {http: []}}]}]", [("invalid", 7)]),
        (CILIUM + "      egress: [{toEndpoints: [{}], toPorts: [{ports: [{port: '70000'}]}]}]", [("invalid", 7)]),
        (
            CILIUM + "      ingress: [{fromEndpoints: []}]",
            [("empty-peer-list", 7)],
        ),
    ],
)
def test_reports_rule_id_and_line(text: str, expected: list[tuple[str, int]]) -> None:
    assert finding_lines(text) == expected


@pytest.mark.parametrize(
    "kind",
    [
        "apiVersion: apps/v1\nkind: Deployment",
        "apiVersion: crd.antrea.io/v1beta1\nkind: NetworkPolicy",
    ],
)
def test_skips_other_kinds(kind: str) -> None:
    assert lint_texts(f"{kind}\nmetadata: {{name: x}}\nsepc: {{}}") == LintResult((), 0, skipped=1)


def test_skips_non_kubernetes_files() -> None:
    assert lint_texts("resources: [policy.yaml]", "- op: replace\n  path: /spec", "replicas: 3") == LintResult(
        (), 0, skipped=2
    )
    assert finding_lines("- apiVersion: networking.k8s.io/v1\n  kind: NetworkPolicy") == [("no-object", 1)]


def test_reports_input_without_policies(run: Run) -> None:
    Path("p.yaml").write_text("apiVersion: v1\nkind: Service\nmetadata: {name: x}", encoding="utf-8")
    assert run("p.yaml") == (CLEAN, "no network policy found: 1 object of other kinds\n")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (CALICO.replace("{name: g}", "{name: {{ .Release.Name }}}"), "render it first: `helm template"),
        ("{{- if .Values.policy }}\na: b\n{{- end }}", "render it first: `helm template"),
        (CALICO + "       order: 1", "check the indentation"),
        (CALICO + "\t  order: 1", "spaces, not tabs"),
    ],
)
def test_yaml_error_has_remedy(text: str, expected: str) -> None:
    (finding,) = lint_texts(text).findings
    assert finding.check == "not-yaml"
    assert expected in finding.remedy


def test_type_error_message_and_remedy() -> None:
    def remedy(text: str) -> tuple[str, str]:
        (finding,) = lint_texts(text).findings
        return finding.message, finding.remedy

    number = CILIUM + "      ingress: [{toPorts: [{ports: [{port: 80}]}]}]"
    location = "spec.ingress[0].toPorts[0].ports[0].port"
    assert remedy(number) == (f"{location} must be a string, got the number 80", "quote the value")
    text = CALICO + "      types: Ingress"
    assert remedy(text) == ("spec.types must be a list, got the string 'Ingress'", "write [Ingress]")


@pytest.mark.parametrize("text", [CALICO, KUBERNETES, CILIUM])
@pytest.mark.parametrize("value", ["x", "5", "true", "[[1]]", "{a: {b: c}}", "[null]"])
def test_arbitrary_field_values_do_not_crash(text: str, value: str) -> None:
    lines = dedent(text + "      ingress: [{}]\n      egress: [{}]").strip().splitlines()
    for number, line in enumerate(lines):
        changed = [*lines[:number], f"{line.partition(':')[0]}: {value}", *lines[number + 1 :]]
        lint_texts("\n".join(line for line in changed if line.strip()))


def test_line_numbers_in_lists_and_later_documents() -> None:
    text = """
        apiVersion: v1
        kind: List
        items:
        - apiVersion: networking.k8s.io/v1
          kind: NetworkPolicy
          metadata: {name: one, namespace: web}
          spec:
            podSelector: {}
            ingress:
            - form: []
        ---
        apiVersion: networking.k8s.io/v1
        kind: NetworkPolicy
        metadata: {name: two, namespace: web}
        spec:
          podSelektor: {}
    """
    assert finding_lines(text) == [("unknown-field", 11), ("unknown-field", 17)]


def test_suggests_correction_for_misspelled_field(run: Run) -> None:
    Path("p.yaml").write_text(dedent(CALICO + "      ingress: [{action: Allow, desination: {}}]"), encoding="utf-8")
    code, text = run("p.yaml")
    assert code == FINDINGS
    assert "GlobalNetworkPolicy has no field spec.ingress[0].desination" in text
    assert "Use 'destination'." in text


def test_same_name_in_three_clusters_is_no_conflict() -> None:
    good = load_vectors()["library"]
    texts = [
        json.dumps(
            {
                "apiVersion": "projectcalico.org/v3",
                "kind": "GlobalNetworkPolicy",
                "metadata": {"name": good[key]["name"]},
                "spec": good[key]["spec"],
            }
        )
        for key in ("good-a", "good-b", "good-c")
    ]
    assert lint_texts(*texts) == LintResult((), 3)


def test_dns_allowed_by_another_policy() -> None:
    narrow = KUBERNETES + "      policyTypes: [Egress]\n      egress: [{ports: [{port: 443}]}]"
    dns = KUBERNETES.replace("name: k", "name: dns") + (
        "      policyTypes: [Egress]\n      egress: [{ports: [{port: 53, protocol: UDP}]}]"
    )
    other_pods = dns.replace("app: db", "app: other")
    assert finding_lines(narrow, dns) == []
    assert finding_lines(narrow, other_pods) == [("dns-blocked", 8)]


DENY_RULE = "      types: [Ingress]\n      ingress: [{action: Deny, source: {nets: [203.0.113.0/24]}}]"
TIER = """
    apiVersion: projectcalico.org/v3
    kind: Tier
    metadata: {name: security}
    spec: {order: 100}
"""


@pytest.mark.parametrize(
    ("texts", "expected"),
    [
        ([CALICO + DENY_RULE], [("denies-everything", 2)]),
        ([CALICO + DENY_RULE.replace("}]", "}, {action: Allow}]")], []),
        ([CALICO + DENY_RULE.replace("}]", "}, {action: Deny}]")], []),  # explicit deny-all
        ([CILIUM + "      ingressDeny: [{fromEntities: [world]}]"], [("denies-everything", 2)]),
        ([CILIUM + "      ingressDeny: [{fromEntities: [all]}]"], []),
        (
            [CILIUM + "      enableDefaultDeny: {ingress: false}\n      ingressDeny: [{fromEntities: [world]}]"],
            [],
        ),
    ],
)
def test_deny_only_policy_denies_everything(texts: list[str], expected: list[tuple[str, int]]) -> None:
    assert finding_lines(*texts) == expected


def test_later_tier_does_not_override_default_deny() -> None:
    first = CALICO.replace("name: g", "name: first") + "      tier: security\n" + DENY_RULE
    allowed = CALICO + "      types: [Ingress]\n      ingress: [{action: Allow}]"
    passing = first.replace("}]", "}, {action: Pass}]")
    assert {(finding.check, finding.object.split()[1]) for finding in lint_texts(first, allowed, TIER).findings} == {
        ("denies-everything", "first"),
        ("denies-everything", "g"),
        ("shadowed", "g"),
    }
    assert finding_lines(passing, allowed, TIER) == []
    assert finding_lines(first, allowed, TIER.replace("order: 100", "order: 100, defaultAction: Pass")) == []


def test_dns_allowed_by_earlier_tier() -> None:
    dns = CALICO.replace("name: g", "name: dns") + (
        "      tier: security\n      types: [Egress]\n"
        "      egress: [{action: Allow, protocol: UDP, destination: {ports: [53]}}, {action: Pass}]"
    )
    narrow = (
        CALICO + "      types: [Egress]\n      egress: [{action: Allow, protocol: TCP, destination: {ports: [443]}}]"
    )
    assert finding_lines(dns, narrow, TIER) == []
    assert finding_lines(dns.replace("UDP", "SCTP"), narrow, TIER) == [("dns-blocked", 8)]


def test_network_sets_and_host_endpoints_are_not_an_inventory() -> None:
    others = """
        apiVersion: projectcalico.org/v3
        kind: GlobalNetworkSet
        metadata: {name: others, labels: {app: db, geography: us-east-2}}
        spec: {nets: [192.168.64.0/18]}
    """
    host = """
        apiVersion: projectcalico.org/v3
        kind: HostEndpoint
        metadata: {name: n, labels: {role: node}}
        spec: {node: n, expectedIPs: [10.0.0.1]}
    """
    policy = CALICO + "      ingress: [{action: Allow, source: {selector: app == 'web'}}]"
    assert lint_texts(policy, others, host) == LintResult((), 3)


def test_ipv4_rule_does_not_shadow_ipv6_rule() -> None:
    rules = [f"{{action: Allow, source: {{nets: ['{net}']}}}}" for net in ("0.0.0.0/0", "::/0")]
    assert finding_lines(CALICO + f"      ingress: [{', '.join(rules)}]") == []


def test_suggests_namespace_selector() -> None:
    policy = CALICO.replace("GlobalNetworkPolicy", "NetworkPolicy").replace("{name: g}", "{name: g, namespace: web}")
    rule = "{action: Allow, source: {selector: projectcalico.org/namespace == 'db'}}"
    (dead, *_) = (
        finding
        for finding in lint_texts(policy + f"      ingress: [{rule}]").findings
        if finding.remedy and finding.line == 7
    )
    assert '`namespaceSelector: projectcalico.org/name == "db"`' in dead.remedy


def test_names_shadowing_rule_of_another_policy() -> None:
    first = CALICO.replace("name: g", "name: first") + "      order: 1\n      ingress: [{action: Deny}]"
    second = CALICO + "      order: 2\n      ingress: [{action: Allow}]"
    (shadowed,) = (finding for finding in lint_texts(first, second).findings if finding.check == "shadowed")
    assert shadowed.message.endswith("by ingress rule 1 of GlobalNetworkPolicy first")


def test_endpoints_option(run: Run) -> None:
    pod = {
        "kind": "Pod",
        "metadata": {"name": "db-0", "namespace": "us-east-1", "labels": {"app": "cockroachdb"}},
        "spec": {"nodeName": "n", "containers": [{"name": "db"}]},
        "status": {"podIP": "10.0.0.1", "phase": "Running"},
    }
    Path("pods.json").write_text(json.dumps({"kind": "List", "items": [pod]}), encoding="utf-8")
    code, text = run(str(SAMPLE), "--endpoints", "pods.json")
    assert code == FINDINGS
    assert "no endpoint has the label geography" in text
    assert "Four rules" in text


def test_json_output(run: Run) -> None:
    code, text = run(str(SAMPLE), "--format", "json")
    report = json.loads(text)
    assert code == FINDINGS
    assert (report["objects"], report["errors"], report["warnings"], report["notes"]) == (1, 4, 1, 0)
    dead = [finding for finding in report["findings"] if finding["check"] == "unsatisfiable-selector"]
    lines = SAMPLE.read_text(encoding="utf-8").splitlines()
    assert [rule["location"] for rule in dead] == ["ingress rule 1", "ingress rule 2", "egress rule 1", "egress rule 2"]
    assert all("- action:" in lines[rule["line"] - 1] for rule in dead)
    assert {rule["object"] for rule in dead} == {"GlobalNetworkPolicy default.geography-isolation"}


def test_sarif_output(run: Run) -> None:
    code, text = run(str(SAMPLE), "--format", "sarif")
    log = json.loads(text)
    assert code == FINDINGS
    assert log["version"] == "2.1.0"
    (sarif_run,) = log["runs"]
    rules = sarif_run["tool"]["driver"]["rules"]
    assert sarif_run["tool"]["driver"]["name"]
    assert len({rule["id"] for rule in rules}) == len(rules)
    for result in sarif_run["results"]:
        assert rules[result["ruleIndex"]]["id"] == result["ruleId"]
        assert result["level"] in ("error", "warning", "note")
        assert result["message"]["text"].endswith(".")
        location = result["locations"][0]["physicalLocation"]
        assert location["artifactLocation"]["uri"].endswith("policy-sample.yaml")
        assert location["region"]["startLine"] >= 1


def test_reads_stdin_and_directories(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", StringIO(dedent(CALICO)))
    assert run("-") == (CLEAN, "1 object, no findings\n")
    Path("inside").mkdir()
    Path("inside/p.yml").write_text(dedent(CALICO), encoding="utf-8")
    assert run("inside") == (CLEAN, "1 object, no findings\n")


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["missing.yaml"], "missing.yaml cannot be read: No such file or directory"),
        (["."], "there is no .yaml or .yml or .json file in ."),
        ([str(SAMPLE), "--endpoints", str(SAMPLE)], "no pods found"),
    ],
)
def test_usage_errors(run: Run, arguments: list[str], expected: str) -> None:
    code, text = run(*arguments)
    assert code == USAGE
    assert expected in text


def test_notes_do_not_fail(run: Run) -> None:
    Path("p.yaml").write_text(dedent(CILIUM + "      ingress: [{}]"), encoding="utf-8")
    code, text = run("p.yaml")
    assert code == CLEAN
    assert "1 note in 1 object" in text


def test_colours_only_on_terminal(run: Run) -> None:
    _, text = run(str(SAMPLE))
    assert "\x1b" not in text
    result = lint(read_manifests("sample", SAMPLE.read_text(encoding="utf-8")))
    assert "\x1b[31;1merror" in as_text(result, COLOURED)


def test_guide_shows_actual_output(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(SAMPLE.parents[2])
    _, text = run("docs/guides/policy-sample.yaml")
    assert text in (SAMPLE.parent / "policy-lint.md").read_text(encoding="utf-8")


@pytest.mark.parametrize(
    ("options", "code", "text"),
    [
        ("--fail-on error", 1, "4 errors and 1 warning in 1 object\n"),
        ("--ignore unsatisfiable-selector", 1, "1 warning in 1 object; 4 findings ignored\n"),
        ("--ignore unsatisfiable-selector --fail-on error", 0, "effectively denies all"),
        ("--ignore unsatisfiable-selector --fail-on note", 1, "effectively denies all"),
        ("--ignore unsatisfiable-selector --ignore denies-everything", 0, "no findings; 5 findings ignored\n"),
        ("--ignore unsatisfiable-selector --format json", 1, '"ignored": 4'),
        ("--ignore dns-blockd", 2, "dns-blocked"),
        ("--ignore x", 2, "the rules are catch-all-in-not-nets, "),
    ],
)
def test_threshold_and_ignored_rules(run: Run, options: str, code: int, text: str) -> None:
    exit_code, output = run(*options.split(), str(SAMPLE))
    assert exit_code == code
    assert text in output


def test_every_rule_id_is_documented() -> None:
    page = (SAMPLE.parent / "policy-lint.md").read_text(encoding="utf-8")
    assert [check for check in CHECKS if f"`{check}`" not in page] == []
    assert {level for level, _ in CHECKS.values()} == set(LintLevel)


@pytest.mark.parametrize(
    ("text", "checks"),
    [
        (CILIUM + "      ingress: [{fromCIDR: [10.0.0.0/8]}]\n      ingressDeny: [{fromCIDR: ['fd00::/8']}]", []),
        (CILIUM + "      enableDefaultDeny: {egress: false}\n      egress: [{toEntities: [host]}]", []),
        (
            CILIUM.replace("app", "io.kubernetes.pod.namespace") + "      ingress: [{fromEntities: [host]}]",
            ["selects-other-namespace"],
        ),
        (KUBERNETES.replace("name: k", "name: Allow_SQL"), ["invalid"]),
        (KUBERNETES + "      ingress: [{ports: [{port: '80'}, {port: my_port}, {port: my-port}]}]", ["invalid"] * 2),
        (CALICO + "      ingress: [{action: Allow, http: {headers: [{header: x-user, operator: Exists}]}}]", []),
    ],
)
def test_reports_rule_ids(text: str, checks: list[str]) -> None:
    assert [check for check, _ in finding_lines(text)] == checks


def test_inventory_addresses() -> None:
    pod = "kind: Pod\nmetadata: {name: a}\nstatus: {podIP: 'fd00::1', podIPs: [{ip: 'fd00::1'}, {ip: 10.0.0.1}]}"
    assert list(map(str, read_inventory(pod).endpoints[0].addresses)) == ["10.0.0.1", "fd00::1"]
    with pytest.raises(InventoryError, match="malformed address"):
        read_inventory(pod.replace("fd00::1", "pending"))


@pytest.mark.parametrize("text", ["{", "["])
def test_malformed_inventory(text: str) -> None:
    with pytest.raises(InventoryError):
        read_inventory(text)


@pytest.mark.parametrize(
    ("field", "got", "remedy"),
    [
        ("order: '5'", "a number, got the string '5'", "remove the quotes"),
        ("order: x", "a number, got the string 'x'", ""),
        ("order: true", "a number, got true", ""),
        ("preDNAT: '1'", "a boolean, got the string '1'", ""),
        ("tier: 2026-01-01", "a string, got the date 2026-01-01", "quote the value"),
        ("tier: [a]", "a string, got a list", ""),
        ("types: [null]", "a string, got null", ""),
        ("types: Ingress", "a list, got the string 'Ingress'", "write [Ingress]"),
        ("ingress: {action: Deny}", "a list, got an object", "start the item with `- `"),
        ("ingress: [1]", "an object, got the number 1", ""),
    ],
)
def test_field_of_the_wrong_type(field: str, got: str, remedy: str) -> None:
    (finding,) = lint_texts(f"{CALICO}      {field}").findings
    assert (finding.message.partition("must be ")[2], finding.remedy) == (got, remedy)


DNS_PEER = "{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}"


@pytest.mark.parametrize(
    ("head", "rule", "blocked"),
    [
        (KUBERNETES, "ports: [{protocol: UDP, port: 53}]", False),
        (KUBERNETES, "ports: [{protocol: UDP, port: 54}, {port: 53}]", True),
        (KUBERNETES, "ports: [{protocol: UDP, port: dns}]", False),
        (KUBERNETES, "to: [{ipBlock: {cidr: 10.0.0.0/8}}]", False),
        (KUBERNETES, "to: [{namespaceSelector: {}}]", False),
        (KUBERNETES, "to: [{podSelector: {}}]", True),
        (KUBERNETES, f"to: [{DNS_PEER}], ports: [{{protocol: UDP, port: 8053}}]", False),
        (KUBERNETES, f"to: [{DNS_PEER}], ports: [{{port: 9153}}]", True),
        (KUBERNETES, "to: [{namespaceSelector: {}}], ports: [{protocol: UDP, port: 8053}]", True),
        (CALICO, "action: Allow, protocol: UDP, destination: {ports: [8053], selector: k8s-app == 'kube-dns'}", False),
        (CALICO, "action: Allow, protocol: TCP, destination: {ports: [9153], selector: k8s-app == 'kube-dns'}", True),
        (CALICO, "action: Allow, protocol: TCP", True),
        (CALICO, "action: Allow, protocol: UDP, destination: {ports: [54]}", True),
        (CALICO, "action: Allow, protocol: UDP, destination: {ports: [dns]}", False),
        (CALICO, "action: Allow, protocol: UDP, destination: {ports: [53], selector: has(a)}", False),
        (CALICO, "action: Allow, destination: {selector: has(a)}", True),
        (CALICO, "action: Allow, destination: {selector: has(k8s-app)}", False),
    ],
    ids=lambda value: "" if value in (KUBERNETES, CALICO) else None,
)
def test_egress_rule_that_may_cover_dns(head: str, rule: str, blocked: bool) -> None:
    assert finding_lines(f"{head}      egress: [{{{rule}}}]") == [("dns-blocked", 7)] * blocked


def test_fields_of_a_listed_pod() -> None:
    pod = """
        kind: Pod
        metadata: {name: a}
        spec: {nodeName: n1, serviceAccountName: s, containers: [{ports: [{name: p, containerPort: 1}, {}]}]}
        status: {podIP: 'fd00::1', podIPs: [{ip: 10.0.0.1}]}
    """
    inventory = read_inventory(dedent(pod) + "---\n{kind: ServiceAccount, metadata: {name: s, labels: {a: b}}}\n--- {}")
    (found,) = inventory.endpoints
    assert (found.namespace, found.node, found.service_account) == ("default", "n1", "s")
    assert (str(found.address), str(found.ipv6_address), found.ports) == ("10.0.0.1", "fd00::1", (("p", "TCP", 1),))
    assert (inventory.service_accounts, inventory.namespaces) == ({("", "", "s"): {"a": "b"}}, {})
    for old, new in (("10.0.0.1", "x"), ("{ip:", "{other:"), ("Port: 1", "Port: []"), ("{}]", "1]")):
        with pytest.raises(InventoryError, match="malformed"):
            read_inventory(pod.replace(old, new))


@pytest.mark.parametrize(
    ("allow", "deny", "covered"),
    [
        ("fromEntities: [world], toPorts: [{ports: [{port: '1'}]}]", "toPorts: [{ports: [{port: '1'}]}]", True),
        ("fromEntities: [world]", "toPorts: [{ports: [{port: '1'}]}]", False),
        ("toPorts: [{ports: [{port: a}]}]", "toPorts: [{ports: [{port: b}]}]", False),
        ("toPorts: [{ports: [{port: '1'}]}]", "fromEntities: [all]", True),
        ("toPorts: [{ports: [{port: '1'}]}]", "fromEntities: [world]", False),
        ("toPorts: [{ports: [{port: '2'}]}]", "toPorts: [{ports: [{port: '1', endPort: 3}]}]", True),
        ("toPorts: [{ports: [{port: a}]}]", "toPorts: [{ports: [{port: a}]}]", True),
        ("fromNodes: [{}]", "fromEntities: [world]", False),
        ("fromCIDR: [10.0.0.0/8]", "fromCIDR: [10.0.0.0/8]", True),
        ("fromCIDR: [10.0.0.0/8]", "fromCIDR: [10.0.0.0/9]", False),
    ],
)
def test_deny_rule_that_covers_an_allow_rule_in_specs(allow: str, deny: str, covered: bool) -> None:
    second = f"{{endpointSelector: {{}}, ingress: [{{{allow}}}], ingressDeny: [{{{deny}}}]}}"
    assert (("covered-by-deny", 8) in finding_lines(f"{CILIUM}      egress: [{{}}]\n    specs: [{second}]")) is covered
