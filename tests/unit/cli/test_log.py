"""--log-level, and the bugs of commands."""

from unittest.mock import Mock

import click
import pytest

from meshproof.cli.main import COMMANDS, cli, main
from meshproof.logs import log
from meshproof.probes.observers.observer import families

families()  # before any pytester run, which would unload the observers but leave them declared


def test_every_command_has_the_option(capsys):
    for name in (name for section in COMMANDS.values() for name in section):
        _, command, _ = cli.resolve_command(click.Context(cli), [name])
        for words in ([name], *([name, subcommand] for subcommand in getattr(command, "commands", ()))):
            main([*words, "--help"])
            assert "--log-level" in capsys.readouterr().out, words


@pytest.mark.parametrize("command", ["--log-level INFO run lab", "run lab --log-level info"])
def test_the_level_is_passed_to_pytest(monkeypatch, command):
    monkeypatch.setenv("PYTEST_ADDOPTS", "")
    monkeypatch.setattr("os.execv", execv := Mock())
    main(command.split())
    assert "--log-level=info" in execv.call_args.args[1]


def test_a_crash_names_a_file_with_the_redacted_traceback(monkeypatch, tmp_path, capsys):
    def crash(*_):
        log.debug("hidden")
        log.info("shown")
        raise KeyError("postgres://u:c4nary@db")

    monkeypatch.setattr("meshproof.cli.commands.run.exec_pytest", crash)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    assert main(["run", "lab", "--log-level=info"]) == 3
    shown, summary, remedy = capsys.readouterr().err.splitlines()
    [file] = tmp_path.glob("*.log")
    assert shown.endswith("INFO    main shown")
    assert summary.startswith("bug in meshproof: the command raised KeyError at test_log.py:")
    assert remedy.endswith(str(file))
    assert "KeyError: 'postgres://u:REDACTED@db'" in file.read_text()


def test_a_crash_does_not_log_the_watched_command(monkeypatch, tmp_path):
    monkeypatch.setattr("meshproof.cli.commands.watch.load_environment", Mock(side_effect=KeyError))
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setattr("sys.argv", ["meshproof", "watch", "prod.yaml", "--", "true", "-pc4nary"])
    assert main() == 3
    [file] = tmp_path.glob("*.log")
    assert "c4nary" not in file.read_text()
