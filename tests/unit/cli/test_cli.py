"""Dispatch, help, completion and errors of the `meshproof` command."""

import io
import json
import os
import subprocess
import sys

import click
import pytest

from meshproof.cli.main import cli, main
from meshproof.provision.errors import ProvisionError
from meshproof.provision.provider import resolve_environment
from tests.paths import ROOT

MINIMAL = str(ROOT / "examples/environments/minimal.yaml")


def test_every_module_has_a_listed_command():
    modules = {cli.resolve_command(click.Context(cli), [name])[1].callback.__module__ for name in cli.commands}
    files = (ROOT / "meshproof/cli/commands").glob("[a-z]*.py")
    assert modules == {f"meshproof.cli.commands.{path.stem}" for path in files}


@pytest.mark.parametrize("name", sorted(cli.commands))
def test_every_command_has_help_and_documentation(name):
    assert main([name, "--help"]) == 0
    assert f"`{name}" in (ROOT / "docs/reference/cli.md").read_text()


def test_help_imports_no_command():
    script = "import sys, meshproof.cli.main; meshproof.cli.main.main(['--help']); print(*sys.modules)"
    words = set(subprocess.check_output([sys.executable, "-c", script], cwd=ROOT, text=True).split())
    assert set(cli.commands) <= words
    assert not words & {"meshproof.cli.commands", "pydantic", "yaml", "pytest"}


def test_the_lab_and_the_facts_load_no_slow_package():
    script = "import sys, meshproof.lab.topology, meshproof.model.facts; print(*sys.modules)"
    modules = set(subprocess.check_output([sys.executable, "-c", script], cwd=ROOT, text=True).split())
    assert not modules & {"pydantic", "pytest", "kubernetes", "psycopg", "scapy"}


@pytest.mark.parametrize(
    ("line", "word"), [("prov", "provision"), ("run --allow", "--allow-disruption"), ("lab sh", "shell")]
)
def test_completion(line, word, monkeypatch, capsys):
    assert main(["completion", "zsh"]) == 0
    assert "_MESHPROOF_COMPLETE" in capsys.readouterr().out
    monkeypatch.setenv("_MESHPROOF_COMPLETE", "bash_complete")
    monkeypatch.setenv("COMP_WORDS", f"meshproof {line}")
    monkeypatch.setenv("COMP_CWORD", str(len(line.split())))
    with pytest.raises(SystemExit):
        main([])
    assert capsys.readouterr().out == f"plain,{word}\n"


@pytest.mark.parametrize("environment", ["a.yaml", "--env a.yaml"])
def test_run_replaces_itself_with_pytest(environment, monkeypatch):
    command = []
    monkeypatch.setenv("PYTEST_ADDOPTS", "")
    monkeypatch.setattr(os, "execv", lambda _, argv: command.extend(argv))
    main(f"run -n0 --requirement A {environment} -k bgp --keep --requirement B".split())
    expected = "--env=a.yaml --numprocesses=0 --requirement=A --requirement=B --keep --reports=reports -k bgp"
    assert command[command.index("--brief") + 1 :] == expected.split()


@pytest.mark.parametrize(
    ("arguments", "environment", "earlier"),
    [
        ("--rerun-failed a.yaml", "a.yaml", ""),
        ("--rerun-failed lab:aws-calico -k bgp", "lab:aws-calico", ""),
        ("a.yaml --rerun-failed", "a.yaml", ""),
        ("--rerun-failed reports/latest a.yaml", "a.yaml", "reports/latest"),
    ],
)
def test_rerun_failed_does_not_take_the_environment_for_a_run(arguments, environment, earlier, monkeypatch):
    command = []
    monkeypatch.setenv("PYTEST_ADDOPTS", "")
    monkeypatch.setattr(os, "execv", lambda _, argv: command.extend(argv))
    main(["run", *arguments.split()])
    assert {f"--env={environment}", f"--rerun-failed={earlier}"} <= set(command)


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        (["run"], 4, "Name an environment file"),
        (["run", "--rerun-failed", "."], 4, "Name an environment file"),
        (["replay", "nowhere"], 4, "does not exist"),
        (["doctor", "nowhere.yaml"], 4, "nowhere.yaml"),
        (["doctor", MINIMAL], 4, "kubeconfig"),
        (["doctor", MINIMAL, "--offline"], 0, "is valid"),
        (["rbac", MINIMAL, "--region", "mars"], 4, "us-east-1, us-east-2"),
        (["heal", MINIMAL], 4, "minimal may still have an outage"),
        (["kubeconfig", MINIMAL, "--duration", "31d"], 4, "from 10m to 720h"),
        (["kubeconfig", MINIMAL, "--duration", "never"], 4, "from 10m to 720h"),
        (["kubeconfig", MINIMAL, "--output", MINIMAL], 4, "was not written by this command"),
        (["explain", "net-addr-005"], 0, "# NET-ADDR-005"),
        (["explain", "NET-ADDR"], 0, "NET-ADDR-002"),
        (["explain", "OPS-WATCH-003"], 0, "# OPS-WATCH-003"),
        (["explain", "bgp"], 0, "NET-ROUTE-"),
        (["explain", "wireguard"], 0, "NET-ROUTE-008"),
        (["run", "--requirment", "NET-POD", MINIMAL], 4, "did you mean '--requirement'?"),
        (["explain", "ipam", "ROUTE"], 0, "NET-ROUTE-008"),
        (["explain", "NET-ADR-003"], 4, "did you mean"),
        (["explain", "net-dns-1"], 4, "did you mean 'NET-DNS-001'"),
        (["heal", "--list"], 0, "no outage"),
        (["heal", "prod.yaml", "--list"], 4, "cannot examine prod.yaml"),
        (["policy", "lint", "--nonsense"], 2, "No such option"),
    ],
)
def test_exit_code_and_message(arguments, code, message, capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("MESHPROOF_HOME", str(tmp_path))
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "absent"))
    assert main(arguments) == code
    assert message in "".join(capsys.readouterr())


@pytest.mark.parametrize("path", ["x" * 300, "~no-such-user/prod.yaml"], ids=["stat fails", "unknown user"])
def test_inaccessible_path_is_a_usage_error(path):
    assert [main([*command.split(), path]) for command in ("provision plan", "report", "policy lint")] == [4, 4, 2]
    with pytest.raises(ProvisionError, match="--env"):
        resolve_environment(path)


@pytest.mark.parametrize("errors", ["strict", "surrogateescape"])
def test_lint_rejects_invalid_utf8_on_standard_input(errors, monkeypatch):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO("# é".encode("latin-1")), "utf-8", errors))
    assert main(["policy", "lint", "-"]) == 2


def test_validate_reports_unknown_home_directory(tmp_path, capsys):
    (tmp_path / "prod.yaml").write_text("kubeconfig: ~.kube/config")
    assert main(["doctor", str(tmp_path / "prod.yaml")]) == 4
    assert "unknown home directory" in capsys.readouterr().err


def test_heal_does_not_take_a_typing_error_for_success(capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("MESHPROOF_HOME", str(tmp_path))
    (tmp_path / "outages/prod-0123456789ab.runs").mkdir(parents=True)
    assert (main(["heal", "prod"]), capsys.readouterr().out) == (0, "prod: no outage was left behind\n")
    assert main(["heal", "prd"]) == 4
    assert "no run of prd is known on this machine, did you mean 'prod'?" in capsys.readouterr().err


def test_an_expired_session_is_not_blamed_on_the_kubeconfig(capsys, monkeypatch, tmp_path):
    (plugin := tmp_path / "aws").write_text("#!/bin/sh\nexit 255\n")
    plugin.chmod(0o700)
    user = {"exec": {"apiVersion": "client.authentication.k8s.io/v1", "command": str(plugin)}}
    config = {
        "clusters": [{"name": "c", "cluster": {"server": "https://127.0.0.1:1"}}],
        "users": [{"name": "u", "user": user}],
        "contexts": [{"name": name, "context": {"cluster": "c", "user": "u"}} for name in "ab"],
    }
    (tmp_path / "config").write_text(json.dumps(config))
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "config"))
    assert main(["init", "--context=a", "--context=b", "--output=-"]) == 4
    message = capsys.readouterr().err
    assert "log in again, as with `aws sso login`" in message
    assert "kubectl --context a version" in message
    assert "edit the kubeconfig" not in message
