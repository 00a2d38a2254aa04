"""What meshproof writes stays out of the user's Git repository, and readable for a user of sudo."""

import os
import subprocess
from pathlib import Path

import pytest

from meshproof.cli.commands.access import HEADER
from meshproof.cli.main import main
from meshproof.private_files import exclude_from_git, make_private_folder
from meshproof.provision.infrastructure.state import StateDirectory
from meshproof.storage.files import write_text
from meshproof.storage.run_folder import begin_run, hand_back_run
from tests.unit.provision.addon_recorder import ROOT, Recorder, sample


@pytest.fixture
def repository(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
    subprocess.run(["git", "init", "--quiet"], check=True)
    Path("prod.yaml").touch()
    return tmp_path


def taken():
    """Return the files that `git add .` takes."""
    subprocess.run(["git", "add", "."], check=True)
    return subprocess.check_output(["git", "ls-files"], text=True).splitlines()


def test_run_in_an_existing_directory_hides_only_itself(repository):
    write_text(begin_run(repository, "prod").fleet, "{}")
    assert taken() == ["latest", "prod.yaml"]


def test_provisioning_state_is_ignored(repository, monkeypatch):
    monkeypatch.setenv("MESHPROOF_HOME", str(repository))
    state = StateDirectory("prod")
    with state.locked():
        state.clear()
        state.write("id_ed25519", "key")
    assert taken() == ["prod.yaml"]


@pytest.mark.parametrize("state", ["state", "."])
def test_keys_of_the_addons_are_ignored(repository, state):
    make_private_folder(repository / state)
    Recorder(sample("cilium")).install(repository / state)
    assert list(Path(state, "certs").rglob("*-key.pem"))
    assert [name for name in taken() if not name.startswith("logs/")] == ["prod.yaml"]


@pytest.mark.parametrize("name", ["verifier.kubeconfig", "ci/token", "c[i]/!a *"])
def test_file_is_excluded_once(repository, name):
    (file := Path(name)).parent.mkdir(exist_ok=True)
    assert exclude_from_git(file)
    patterns = Path(".git/info/exclude").read_text()
    file.touch()
    assert exclude_from_git(file)
    assert (taken(), Path(".git/info/exclude").read_text()) == (["prod.yaml"], patterns)


def test_tracked_file_cannot_be_excluded(repository):
    assert not exclude_from_git(Path(*taken()))


def test_kubeconfig_command_keeps_its_tokens_from_git(repository, capsys):
    Path("prod.yaml").write_bytes((ROOT / "examples/environments/minimal.yaml").read_bytes())
    Path("clusters").write_text("{clusters: [], users: [], contexts: []}")  # so that no cluster is contacted
    Path("tracked").write_bytes(HEADER)
    before = taken()
    assert main(["kubeconfig", "prod.yaml", "--kubeconfig=clusters", "--output=tracked"]) == 4
    assert "Git tracks tracked" in capsys.readouterr().err
    main(["kubeconfig", "prod.yaml", "--kubeconfig=clusters"])
    Path("verifier.kubeconfig").touch()
    assert taken() == before


def test_nothing_is_excluded_without_git(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", "")
    assert exclude_from_git(tmp_path / "token")
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("name", ["certs/client.root.key", "certs/ca.crt", "signing-key", "verifier.kubeconfig"])
def test_clone_ignores_credentials(repository, name):
    Path(".gitignore").write_bytes((ROOT / ".gitignore").read_bytes())
    assert subprocess.run(["git", "check-ignore", "--quiet", name]).returncode == 0


def test_user_of_sudo_gets_the_run_but_not_the_state_of_a_lab(tmp_path, monkeypatch):
    run, given = begin_run(tmp_path, "prod"), {}
    (run.folder / "environment/pki").mkdir(parents=True)
    monkeypatch.setenv("SUDO_UID", "1000")
    monkeypatch.setenv("SUDO_GID", "100")
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(os, "chown", lambda path, *owner, follow_symlinks: given.update({path: owner}))
    hand_back_run(run.folder)
    paths = (run.folder, run.facts, run.evidence, run.selection, run.folder / ".gitignore")
    assert given == dict.fromkeys(paths, (1000, 100))


@pytest.mark.parametrize(
    "outside",
    [
        "{command: [login, -x, 4711471147]}",
        "{command: login -x 4711471147}",
        "{comand: [login, -x, '4711471147']}",
        "login -x 4711471147",
        "{command: [login, -x, @4711471147]}",
    ],
)
def test_invalid_outside_command_is_not_quoted(tmp_path, capsys, outside):
    text = (ROOT / "examples/environments/minimal.yaml").read_text()
    (tmp_path / "prod.yaml").write_text(f"{text}outside: {outside}\n")
    assert main(["provision", "plan", str(tmp_path / "prod.yaml")]) == 4
    error = capsys.readouterr().err
    assert f"prod.yaml:{len(text.splitlines()) + 1}: " in error
    assert "4711471147" not in error
