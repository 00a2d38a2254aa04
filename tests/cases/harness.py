"""Helpers for data-driven cases: read case files and run the suites' checks in process."""

import importlib
import inspect
import tempfile
from functools import cache
from pathlib import Path

import yaml

from meshproof.model.verdict import worst_outcome
from meshproof.provision.environment.file import load_environment

ROOT = Path(__file__).parents[2]


def read_case(path):
    return yaml.load(path.read_text(), getattr(yaml, "CSafeLoader", yaml.SafeLoader))


def plan_of(text):
    """The plan of an environment file with this content."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "environment.yaml")
        path.write_text(text)
        return load_environment(path, kubeconfigs=False).plan()


def judge(requirement, plan, facts, *, without=()):
    """The outcome of a requirement and its reason, from those of its checks that only judge facts.

    `facts` has an attribute for each family. Checks that need one of the capabilities `without` are left out.
    """
    verdicts = []
    fixtures = {"plan": plan, "facts": facts, "require": verdicts.append}
    for check in _checks():
        if requirement in _marked(check, "requirement") and _marked(check, "needs").isdisjoint(without):
            parameters = inspect.signature(check).parameters
            if parameters.keys() <= fixtures.keys():
                check(**{name: fixtures[name] for name in parameters})
    return worst_outcome(each.outcome for each in verdicts).value, "; ".join(each.observed for each in verdicts)


@cache
def _checks():
    names = (f"suites.{path.parent.name}.{path.stem}" for path in sorted(ROOT.glob("suites/*/test_*.py")))
    modules = map(importlib.import_module, names)
    return [check for module in modules for name, check in vars(module).items() if name.startswith("test_")]


def _marked(check, name):
    return {value for mark in getattr(check, "pytestmark", ()) if mark.name == name for value in mark.args}
