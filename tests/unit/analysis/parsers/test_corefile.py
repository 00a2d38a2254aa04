"""Test the Corefile parser and its error positions."""

import pytest

from meshproof.analysis.parsers.corefile import Position, ServerAddress, parse_corefile

ROOT = """\
.:53 {
    errors  # a comment { with a brace
    kubernetes cluster.local in-addr.arpa {
        pods insecure
        fallthrough in-addr.arpa
    }
    forward . /etc/resolv.conf {
        max_concurrent 1000
    }
}
"""
WEST = """\
westus.svc.cluster.local:53 {
    cache 10
    forward . 10.2.1.4:31941
}
"""
NORTH = """\
northeurope.svc.cluster.local:53 {
    forward . 10.3.1.4:30320
}
"""


def read(text, **others):
    return parse_corefile(
        [("coredns/Corefile", text), *((name.replace("__", "/"), file) for name, file in others.items())]
    )


def list_problems(text, *others):
    """Return (line, message) for every problem."""
    problems = parse_corefile([("coredns/Corefile", text), *others]).problems
    return [(problem.position.line, problem.text) for problem in problems]


def test_parses_server_blocks():
    corefile = read(ROOT + WEST)
    assert not corefile.problems
    root, west = corefile.blocks
    assert root.zones == (".",)
    assert [directive.name for directive in root.directives] == ["errors", "kubernetes", "forward"]
    kubernetes = root.first("kubernetes")
    assert kubernetes.arguments == ("cluster.local", "in-addr.arpa")
    assert kubernetes.option("fallthrough").arguments == ("in-addr.arpa",)
    assert west.position == Position("coredns/Corefile", 11)
    assert str(west.first("forward").position) == "coredns/Corefile:13"


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("Example.ORG.", [("dns", "example.org", 53)]),
        (".", [("dns", ".", 53)]),
        (".:1053", [("dns", ".", 1053)]),
        ("tls://example.org", [("tls", "example.org", 853)]),
        ("a.org, b.org:54", [("dns", "a.org", 53), ("dns", "b.org", 54)]),
        ("a.org,\nb.org", [("dns", "a.org", 53), ("dns", "b.org", 53)]),
        ("10.0.0.0/16", [("dns", "0.10.in-addr.arpa", 53)]),
        ("10.0.2.0/23", [("dns", "2.0.10.in-addr.arpa", 53), ("dns", "3.0.10.in-addr.arpa", 53)]),
        ("2001:db8::/32", [("dns", "8.b.d.0.1.0.0.2.ip6.arpa", 53)]),
    ],
)
def test_parses_addresses(address, expected):
    (block,) = read(f"{address} {{\n    whoami\n}}\n").blocks
    assert [(address.scheme, address.zone, address.port) for address in block.addresses] == expected


def test_quoted_text_is_one_token():
    (block,) = read('. {\n    template IN A {\n        answer "{{ .Name }} 60 IN A \\"1\\" }"\n    }\n}\n').blocks
    assert block.first("template").option("answer").arguments == ('{{ .Name }} 60 IN A "1" }',)


def test_single_block_without_braces():
    (block,) = read("example.org\n\nwhoami\nlog\n").blocks
    assert block.addresses == (ServerAddress("dns", "example.org", 53, Position("coredns/Corefile", 1)),)
    assert [directive.name for directive in block.directives] == ["whoami", "log"]


def test_variables_are_not_expanded():
    corefile = read("{$ZONE}:53 {\n    {%PLUGIN%} here\n    forward . {$UPSTREAM}\n}\n")
    assert not corefile.problems
    assert corefile.blocks[0].first("forward").arguments == (".", "{$UPSTREAM}")


def test_empty_file():
    assert read("").blocks == () == read("# nothing\n").blocks


# Syntax errors


def test_recovers_from_extra_brace():
    corefile = read(ROOT + WEST + "}\n" + NORTH)
    assert [str(problem) for problem in corefile.errors] == ["coredns/Corefile:15: unmatched closing brace"]
    assert [block.zones[0] for block in corefile.blocks] == [
        ".",
        "westus.svc.cluster.local",
        "northeurope.svc.cluster.local",
    ]


def test_reports_premature_closing_brace():
    text = ".:53 {\n    errors\n    }\n    forward . /etc/resolv.conf\n    cache 30\n}\n" + WEST
    assert list_problems(text) == [
        (4, "'forward' is outside a server block: the brace at coredns/Corefile:3 closes the block too early")
    ]


def test_unclosed_server_block():
    assert list_problems(WEST.removesuffix("}\n") + NORTH) == [
        (1, "block is not closed before the server block at coredns/Corefile:4")
    ]
    assert list_problems(NORTH.removesuffix("}\n")) == [(1, "unclosed block")]


def test_unclosed_directive_block():
    text = ".:53 {\n    kubernetes cluster.local {\n        pods insecure\n}\n" + NORTH
    assert list_problems(text)[0] == (1, "block is not closed before the server block at coredns/Corefile:5")
    text = ".:53 {\n    kubernetes cluster.local {\n        pods insecure\n" + NORTH
    assert [line for line, _ in list_problems(text)] == [1, 2]


def test_duplicate_zone():
    assert list_problems(WEST + WEST.replace("westus", "WestUS")) == [
        (5, "zone westus.svc.cluster.local:53 is already defined at coredns/Corefile:1")
    ]
    assert not list_problems(WEST + WEST.replace(":53", ":1053", 1))


def test_unknown_directive_gets_suggestion():
    assert list_problems(".:53 {\n    forwards . 10.0.0.1\n}\n") == [
        (2, "unknown directive 'forwards', did you mean 'forward'?")
    ]


@pytest.mark.parametrize(
    ("text", "line", "message"),
    [
        (".:53 {\n    forward . 10.0.0.1{\n    }\n}\n", 2, "'10.0.0.1{' is part of the word"),
        (".:53 {\n    cache 10}\n", 2, "'10}' is part of the word"),
        (".:53 {\n    cache 10 }\n", 2, "the closing brace must be on its own line"),
        (".:53 {\n    health {\n        lameduck 5s }\n}\n", 3, "the closing brace must be on its own line"),
        (".:53 {\n    errors\n}\nexample.org\n", 4, "'example.org' is outside a server block"),
        ("forward . 10.0.0.1\n", 1, "'forward' is outside a server block"),
        ("{\n    errors\n}\n", 1, "server block without an address"),
        ("example.org: {\n    errors\n}\n", 1, "expected a port"),
        ("example.org:99999 {\n    errors\n}\n", 1, "invalid port '99999'"),
        ("a.org, {\n    errors\n}\n", 1, "expected an address"),
        ('. {\n    template IN A {\n        answer "x\n    }\n}\n', 3, "unterminated quote"),
        (". {\n    import\n}\n", 2, "import needs a snippet or file"),
        (". {\n    import nothing\n}\n", 2, "snippet or file 'nothing' not found"),
        ("(a) {\n    log\n}\n. {\n    import a b\n}\n", 5, "import takes one snippet or file"),
        ("import custom/*\n", 1, "also matches directories of the ConfigMap volume"),
        ("import custom/*.d*\n", 1, "more than one wildcard"),
    ],
)
def test_reports_error_line(text, line, message):
    errors = read(text).errors
    assert any(error.position.line == line and message in error.text for error in errors), errors


@pytest.mark.parametrize(
    ("address", "zone", "message"),
    [
        ("west.org:53{", "west.org:53{", "'west.org:53{' is parsed as part of the zone name"),
        ("dsn://west.org {", "dsn://west.org", "unknown scheme 'dsn', did you mean 'dns'?"),
        ("west.org:dns {", "west.org:dns", "invalid port 'dns'"),
        ("west.org:53,east.org:53 {", "west.org:53,east.org", "a space must follow a comma"),
    ],
)
def test_malformed_address_is_parsed_as_zone(address, zone, message):
    corefile = read(f"{address}\n    errors\n}}\n")
    (problem,) = corefile.problems
    assert message in problem.text
    assert not problem.fatal
    assert corefile.blocks[0].zones == (zone,)


def test_trailing_brace_is_warning():
    (problem,) = read(ROOT + "}\n").problems
    assert (problem.position.line, problem.fatal) == (11, False)


def test_comment_inside_word():
    corefile = read("a.org {\n    forward . 10.0.0.1#east\n}# end\nb.org {\n    log\n}\n")
    assert not corefile.problems
    assert corefile.blocks[0].first("forward").arguments == (".", "10.0.0.1")


@pytest.mark.parametrize("plugin", ["bind 10.0.0.1", "view inside {\n        expr true\n    }"])
def test_bind_and_view_allow_duplicate_zones(plugin):
    assert not read(f".:53 {{\n    {plugin}\n}}\n{ROOT}").problems


def test_ignores_byte_order_mark():
    assert read("\ufeff" + WEST).blocks[0].zones == ("westus.svc.cluster.local",)


@pytest.mark.parametrize("cut", range(0, len(ROOT + WEST + "}\n" + NORTH), 3))
def test_truncated_file_does_not_raise(cut):
    text = ROOT + WEST + "}\n" + NORTH
    read(text[:cut])
    read(text[cut:])


# Imports

IMPORTING = """\
.:53 {
    import /etc/coredns/custom/*.override
    forward . /etc/resolv.conf
}
import custom/*.server
"""


def test_imports_custom_keys_in_order():
    corefile = parse_corefile(
        [
            ("coredns/Corefile", IMPORTING),
            ("coredns-custom/b.server", WEST),
            ("coredns-custom/log.override", "log\n"),
            ("coredns-custom/a.server", NORTH),
            ("coredns-custom/readme.txt", "}"),
        ]
    )
    assert not corefile.problems
    assert [block.zones[0].partition(".")[0] for block in corefile.blocks] == ["", "northeurope", "westus"]
    assert [directive.name for directive in corefile.blocks[0].directives] == ["log", "forward"]
    assert str(corefile.blocks[2].position) == "coredns-custom/b.server:1"


def test_error_position_in_imported_file():
    others = (("coredns-custom/a.server", WEST + "}\n"), ("coredns-custom/x.override", "lgo\n"))
    problems = parse_corefile([("coredns/Corefile", IMPORTING), *others]).problems
    assert [str(problem.position) for problem in problems] == [
        "coredns-custom/a.server:5",
        "coredns-custom/x.override:1",
    ]


def test_unmatched_import_is_warning():
    problems = read(IMPORTING).problems
    assert [(problem.position.line, problem.fatal) for problem in problems] == [(2, False), (5, False)]


@pytest.mark.parametrize("pattern", ["../conf.d/*", "/etc/coredns-configs/*.conf", "{$FILE}"])
def test_external_import_is_unread(pattern):
    corefile = parse_corefile([("coredns/Corefile", f"import {pattern}\n"), ("coredns/NodeHosts", "10.0.0.1 node-1\n")])
    assert not corefile.errors
    assert [position.line for position in corefile.unread] == [1]


def test_expands_snippets():
    corefile = read(
        "(common) {\n    errors\n    cache 10\n}\na.org {\n    import common\n}\nb.org {\n    import common\n}\n"
    )
    assert not corefile.problems
    assert [[directive.name for directive in block.directives] for block in corefile.blocks] == [
        ["errors", "cache"]
    ] * 2


def test_import_cycle_is_error():
    errors = read("(a) {\n    import a\n}\n. {\n    import a\n}\n").errors
    assert "import cycle" in errors[0].text
