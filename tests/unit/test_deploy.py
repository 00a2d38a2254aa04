"""Static checks of examples/deploy/.

tests/lab/two_regions/test_ci_templates.py and tests/clouds/test_cronjob.py run them.
"""

import subprocess
import tomllib

import pytest
import yaml

from meshproof.cli.main import main
from meshproof.reporting.history.store import HISTORY
from meshproof.reporting.metrics import HELP
from tests.conda import path_with
from tests.paths import ROOT


@pytest.mark.slow
def test_workflow_passes_actionlint():
    path = path_with("actionlint", "1.7.12")
    subprocess.run(["actionlint", ROOT / "examples/deploy/github-actions.yaml"], env={"PATH": path}, check=True)


def test_templates_keep_the_history_after_a_failed_night():
    folder, history = ROOT / "examples/deploy", f"reports/{HISTORY}"
    cache = yaml.safe_load((folder / "gitlab-ci.yaml").read_text())["meshproof"]["cache"]
    assert (history in cache["paths"], cache["when"]) == (True, "always")

    steps = yaml.safe_load((folder / "github-actions.yaml").read_text())["jobs"]["verify"]["steps"]
    restore, verify, save = (
        step for step in steps if step.get("with", {}).get("path") == history or step.get("name") == "Verify"
    )
    assert (restore["uses"].split("@")[0], verify["name"]) == ("actions/cache/restore", "Verify")
    assert (save["uses"].split("@")[0], save["if"].split()[0]) == ("actions/cache/save", "always()")
    assert save["with"]["key"].startswith(restore["with"]["restore-keys"])


def test_build_context_has_every_source_of_the_wheel():
    build = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]["build"]
    patterns = (ROOT / "examples/deploy/Dockerfile.dockerignore").read_text().splitlines()
    sources = (*build["only-include"], *build["targets"]["wheel"]["force-include"])
    assert {f"!{name}" for name in sources} <= set(patterns)


def test_runner_gets_only_the_roles_of_the_verifier(capsys):
    command = ["rbac", str(ROOT / "examples/environments/minimal.yaml"), "--serviceaccount"]
    assert main([*command, "meshproof-nightly:runner"]) == 0
    objects = yaml.safe_load_all(capsys.readouterr().out)
    bound = {tuple(subject["name"] for subject in item.get("subjects", ())) for item in objects}
    assert {names for names in bound if {"verifier", "runner"} & set(names)} == {("verifier", "runner")}
    assert main([*command, "runner"]) == 4
    assert main([*command, "meshproof-nightly:runner", "--disruption"]) == 4


def test_every_metric_is_documented():
    page = (ROOT / "docs/reference/metrics.md").read_text()
    assert [name for name in HELP if f"`meshproof_{name}`" not in page] == []
