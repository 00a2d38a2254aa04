"""Code that only the labs or people run can at least start: the tests of other targets, tools, helpers and examples.

Only the files that this process has not imported are examined, so the rest is not collected twice.
"""

import os
import re
import subprocess
import sys
from itertools import groupby
from pathlib import Path

import pytest

from tests.paths import ROOT

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="the lab's modules need Linux"),
    pytest.mark.timeout(600),  # run alone, this file collects all tests
]

FOLDERS = (".ci", "examples", "meshproof", "tests")
"""The other folders with Python code are linked in meshproof/."""

IMPORT_FILES = """
import importlib, runpy, sys
from unittest.mock import Mock

# Cosmic Ray is installed only for a run of tests/mutation.py.
for name in ("ast", "mutating", "operators.provider"):
    sys.modules[f"cosmic_ray.{name}"] = Mock()

for file in sys.argv[1:]:
    if file.startswith("."):  # not the name of a package
        runpy.run_path(file)
    else:
        importlib.import_module(file.removesuffix(".py").removesuffix("/__init__").replace("/", "."))
"""


def python_files():
    for top in FOLDERS:
        for folder, _, names in os.walk(ROOT / top, followlinks=True):
            yield from (Path(folder, name) for name in names if name.endswith(".py"))


def files_not_imported():
    imported = {getattr(module, "__file__", None) for module in list(sys.modules.values())}
    return sorted(path.relative_to(ROOT) for path in python_files() if str(path) not in imported)


def has_tests(path):
    return path.is_relative_to("tests") and b"\ndef test_" in (ROOT / path).read_bytes()


def run_python(*arguments):
    """In a new process, because imports register observers and change the umask."""
    result = subprocess.run([sys.executable, *arguments], cwd=ROOT, capture_output=True, text=True)
    if result.returncode:
        pytest.fail(result.stdout[-4000:] + result.stderr, pytrace=False)
    return result.stdout


def test_every_module_can_be_imported():
    run_python("-c", IMPORT_FILES, *(path for path in files_not_imported() if not has_tests(path)))


def test_every_test_can_be_collected_and_has_its_fixtures():
    files = filter(has_tests, files_not_imported())
    # Without any file, pytest would select the suites.
    run_python("-m", "pytest", "--setup-plan", "--quiet", "--assert=plain", "-p", "no:cacheprovider", __file__, *files)


def test_the_tests_of_a_lab_run_together():
    """Otherwise it starts twice. The plugins of the suites see these tests too, and must not reorder them."""
    output = run_python("-m", "pytest", "--collect-only", "-q", "--assert=plain", "-p", "no:cacheprovider", "tests/lab")
    labs = [lab for lab, _ in groupby(re.findall(r"^tests/lab/(\w+)", output, re.MULTILINE))]
    assert len(labs) == len(set(labs)) > 1
