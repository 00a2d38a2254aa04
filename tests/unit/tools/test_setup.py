"""Tests for .ci/setup.sh and the dependency locks."""

import os
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[3]

FAKE_PYTHON = """\
#!/bin/sh
[ "$1" = -c ] && exit 0
[ "$1" = -B ] && exec test ! -e unsuitable-machine
[ "$2" = meshproof.lab.kubeadm.rootfs ] && exec touch node-image
[ "$3" = config ] && exec cat pip.conf
echo "$@" >>"$(dirname "$0")/../../calls"
[ ! -e "$(dirname "$0")/../../offline" ]
"""
FILES = {
    ".venv/bin/python": FAKE_PYTHON,
    "requirements.txt": "a==1\n",
    "requirements-dev.txt": "b==1\n",
    "lab/runtime/programs.txt": "lab for-lab for-lab\ntest-lab,test for-test for-test\nbrowser b|for-html for-html\n"
    "bench for-bench for-bench\n",
    ".ci/as-root.sh": '#!/bin/sh\ntouch privileged\n[ "$1" != --if-possible ] || shift\nexec "$@"\n',
    ".ci/install-packages.sh": "[ ! -e no-root ] && cd bin && for name; do install /dev/null $name; done\n",
    "bin/apt-get": "",
    "pip.conf": "global.index-url='https://example.test'",
    ".venv/bin/uv": "#!/bin/sh\n[ ! -e uv-fails ] && touch uv-installed\n",
}


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """A checkout with a fake Python that logs its arguments, and a fake apt that installs a program for each user."""
    for name, content in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(content)
        (tmp_path / name).chmod(0o755)
    shutil.copy(ROOT / ".ci" / "setup.sh", tmp_path / ".ci")
    shutil.copy(ROOT / "Makefile", tmp_path)
    return tmp_path


def run(checkout: Path, *command: str) -> tuple[int, list[str]]:
    """Run a command in the checkout and return its exit code and pip invocations."""
    calls = checkout / "calls"
    calls.write_text("")
    result = subprocess.run(
        command,
        cwd=checkout,
        env={"PATH": f"{checkout / 'bin'}:{os.environ['PATH']}"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        check=False,
    )
    return result.returncode, [call for call in calls.read_text().splitlines() if call.startswith("-m pip")]


def run_setup(checkout: Path, *arguments: str) -> tuple[int, list[str]]:
    return run(checkout, ".ci/setup.sh", *arguments)


def installed(checkout: Path) -> set[str]:
    return {file.name for file in checkout.glob("bin/for-*")}


def test_second_run_installs_nothing(checkout: Path) -> None:
    code, calls = run_setup(checkout, "--dev")
    assert code == 0
    assert [call.rpartition(" ")[2] for call in calls] == ["requirements.txt", "requirements-dev.txt"]
    assert run_setup(checkout, "--dev") == (0, [])


@pytest.mark.parametrize(
    ("mode", "programs"),
    [
        ("", {"for-lab"}),
        ("--test", {"for-test", "for-html"}),
        ("--all", {"for-lab", "for-test", "for-html"}),
        ("--bench", {"for-lab", "for-test", "for-html", "for-bench"}),
        ("--dev", set()),
        ("--no-lab", set()),
    ],
)
def test_mode_installs_its_programs(checkout: Path, mode: str, programs: set[str]) -> None:
    assert run_setup(checkout, mode)[0] == 0
    assert installed(checkout) == programs


@pytest.mark.parametrize("obstacle", ["unsuitable-machine", "no-root"])
def test_installs_nothing_for_a_lab_that_cannot_start(checkout: Path, obstacle: str) -> None:
    (checkout / obstacle).touch()
    assert run_setup(checkout) == (1, [])
    assert installed(checkout) == set()


@pytest.mark.parametrize("mode", ["", "--no-lab", "--dev", "--test"])
def test_every_mode_installs_the_venv_module(checkout: Path, mode: str) -> None:
    (checkout / ".venv").rename(checkout / "new-venv")
    python = checkout / "bin/stock-python"
    python.write_text(
        '#!/bin/sh\ncase "$*" in *ensurepip*) test -e bin/python3-venv;; "-m venv"*) mv new-venv .venv;; esac\n'
    )
    python.chmod(0o755)
    assert run(checkout, "env", f"PYTHON={python}", ".ci/setup.sh", mode)[0] == 0


def test_make_test_needs_neither_root_nor_the_node_image(checkout: Path) -> None:
    run_setup(checkout, "--test")
    (checkout / "privileged").unlink()
    assert run(checkout, "make", "test") == (0, [])
    assert not (checkout / "privileged").exists()
    assert not (checkout / "node-image").exists()


def test_make_clean_keeps_the_tracked_reports(checkout: Path) -> None:
    ignored = (ROOT / ".gitignore").read_text().splitlines()
    tracked = {checkout / line.removeprefix("!") for line in ignored if line.startswith("!reports/")}
    (checkout / "reports/a-run").mkdir(parents=True)
    for file in tracked:
        file.touch()
    run(checkout, "make", "clean")
    assert set(checkout.glob("reports/*")) == tracked


@pytest.mark.parametrize("mode", ["--test", "--all"])
def test_tests_are_set_up_without_a_lab(checkout: Path, mode: str) -> None:
    (checkout / "unsuitable-machine").touch()
    (checkout / "no-root").touch()
    code, calls = run_setup(checkout, mode)
    assert (code, len(calls)) == (0, 2)


@pytest.mark.parametrize(("index", "fails", "uv"), [(False, False, True), (True, False, False), (False, True, False)])
def test_uses_uv_unless_pip_has_an_index_or_uv_fails(checkout: Path, index: bool, fails: bool, uv: bool) -> None:
    if not index:
        (checkout / "pip.conf").write_text("global.timeout='60'")
    if fails:
        (checkout / "uv-fails").touch()
    code, calls = run_setup(checkout)
    assert (code, (checkout / "uv-installed").exists(), bool(calls)) == (0, uv, not uv)


def test_default_omits_development_tools(checkout: Path) -> None:
    _, calls = run_setup(checkout)
    assert [call.rpartition(" ")[2] for call in calls] == ["requirements.txt"]


def test_installs_changed_pin(checkout: Path) -> None:
    run_setup(checkout, "--dev")
    (checkout / "requirements-dev.txt").write_text("b==2\n")
    _, calls = run_setup(checkout, "--dev")
    assert [call.rpartition(" ")[2] for call in calls] == ["requirements-dev.txt"]


def test_retries_failed_installation(checkout: Path) -> None:
    (checkout / "offline").touch()
    code, calls = run_setup(checkout)
    assert (code != 0, len(calls)) == (True, 1)
    (checkout / "offline").unlink()
    code, calls = run_setup(checkout)
    assert (code, len(calls)) == (0, 1)


@pytest.mark.parametrize(
    ("environment", "content", "lab"),
    [("prod.yaml", "# kind: lab", False), ("prod.yaml", "provider: {kind: lab}", True), ("lab:kubeadm", "", True)],
)
def test_only_a_lab_installs_system_packages(checkout: Path, environment: str, content: str, lab: bool) -> None:
    (checkout / "prod.yaml").write_text(content)
    code, (call,) = run(checkout, "make", "verify", f"ENV={environment}")
    assert code == 0
    assert (
        (checkout / "privileged").exists() == call.endswith("-r requirements.txt") == bool(installed(checkout)) == lab
    )
    assert os.access(checkout / ".venv/bin/meshproof", os.X_OK)
    assert run(checkout, "make", "verify", f"ENV={environment}") == (0, [])


@pytest.mark.parametrize(("lock", "omitted"), [("requirements.txt", {"dev", "docs"}), ("requirements-dev.txt", set())])
def test_lock_satisfies_pyproject(lock: str, omitted: set[str]) -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = [
        dependency
        for name, group in project["optional-dependencies"].items()
        if name not in omitted
        for dependency in group
    ]
    text = (ROOT / lock).read_text()
    pins = dict(line.split()[0].split("==") for line in text.splitlines() if line[:1].isalnum())
    for needed in map(Requirement, project["dependencies"] + extras):
        assert needed.name == "meshproof" or pins[canonicalize_name(needed.name)] in needed.specifier, "run make lock"
    assert "://" not in text


def test_every_installed_package_is_pinned() -> None:
    for name in ("requirements.txt", "requirements-dev.txt"):
        lines = [line.partition("#")[0].partition(";")[0].strip() for line in (ROOT / name).read_text().splitlines()]
        assert [line for line in lines if line and line.count("==") != 1] == []
