"""What run.log keeps of foreign text."""

import logging

import pytest

from meshproof.kube.redaction import register
from meshproof.logs import ignore_errors, log, log_unparsed
from meshproof.storage.run_folder import begin_run
from meshproof.storage.run_log import MAX_OUTPUTS, MAX_TEXT, log_to_run


@pytest.fixture
def run(tmp_path):
    run = begin_run(tmp_path, "test")
    with log_to_run(run):
        yield run


def test_unparsed_output_is_redacted_before_it_is_shortened(run):
    secret = register("c4nary-across-the-cut")
    output = "." * (MAX_TEXT // 2 - 10) + secret + "." * 100_000 + "\npassword: c4nary\nthe end"
    for _ in range(10):
        log_unparsed("birdcl", output, "bad line")
    text = run.log.read_text()
    assert "c4nary" not in text
    assert (text.count("bad line"), text.count("the end")) == (10, MAX_OUTPUTS)
    assert len(text) < (MAX_OUTPUTS + 1) * MAX_TEXT


def test_foreign_text_cannot_forge_a_record_or_control_the_terminal(run):
    log.info("%s", "a\nb\x1b[2J")
    logging.getLogger("some.library").error("a body")
    assert run.log.read_text().endswith(" main a\n    b\\x1b[2J\n")


def test_only_the_named_errors_are_ignored(run):
    with ignore_errors("counting", ValueError):
        raise ValueError("no number")
    with pytest.raises(KeyError), ignore_errors("counting", ValueError):
        raise KeyError
    assert run.log.read_text().endswith("ignored an error while counting: ValueError: no number\n")


def test_a_full_disk_does_not_interrupt_the_caller(tmp_path, capsys):
    run = begin_run(tmp_path, "test")
    run.log.symlink_to("/dev/full")
    with log_to_run(run):
        log.info("rolling back")
    assert capsys.readouterr().err == ""
