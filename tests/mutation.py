"""Test a seeded sample of Cosmic Ray's mutations, in a copy of HEAD. See CONTRIBUTING.md.

Cosmic Ray's own runner draws no sample, runs every test for every mutant, and counts a timeout as a detection.
"""
# ruff: noqa: T201

import argparse
import gc
import importlib
import json
import os
import random
import resource
import signal
import subprocess
import sys
from collections import Counter
from itertools import islice
from pathlib import Path

import coverage
import pytest
from cosmic_ray.ast import ast_nodes, get_ast_from_path
from cosmic_ray.mutating import mutate_code, use_mutation
from cosmic_ray.operators.provider import OperatorProvider
from hypothesis import Phase, settings

SOURCES = (
    "suites",
    "meshproof/analysis",
    "provision/outages",
    "meshproof/judge",
    "meshproof/model/decision.py",
    "meshproof/scenarios/refusals.py",
    "meshproof/reporting",
    "meshproof/gathering",
    "meshproof/kube",
)

NEGATIONS = ("Eq_NotEq", "NotEq_Eq", "Is_IsNot", "IsNot_Is", "Lt_GtE", "GtE_Lt", "Gt_LtE", "LtE_Gt")
BOUNDARIES = ("Lt_LtE", "LtE_Lt", "Gt_GtE", "GtE_Gt")
ARITHMETIC = ("Add_Sub", "Sub_Add", "Mul_Div", "Div_Mul", "FloorDiv_Mul", "BitAnd_BitOr", "BitOr_BitAnd")
OPERATORS = (
    *(f"ReplaceComparisonOperator_{pair}" for pair in NEGATIONS + BOUNDARIES),
    *(f"ReplaceBinaryOperator_{pair}" for pair in ARITHMETIC),
    *("AddNot", "ReplaceUnaryOperator_Delete_Not", "ReplaceAndWithOr", "ReplaceOrWithAnd"),
    *("ReplaceTrueWithFalse", "ReplaceFalseWithTrue", "NumberReplacer", "ExceptionReplacer"),
    *("ReplaceBreakWithContinue", "ReplaceContinueWithBreak", "ZeroIterationForLoop"),
)
"""Plausible mistakes. With all operators, a sample consists mostly of such changes as `+` to `<<`."""
PRELOADED = ("cryptography.x509", "kubernetes", "psycopg", "meshproof.model.facts", "meshproof.model.fleet")
"""Imported once, rather than for each mutant. They must import nothing from `SOURCES`."""
DURATIONS, LOG = Path("durations.json"), Path("pytest.log")


def files_in(sources):
    """Return the Python files among some paths, and those in the folders."""
    paths = map(Path, sources)
    return sorted(file for path in paths for file in (path.rglob("*.py") if path.is_dir() else [path]))


class Recorder:
    """A pytest plugin that stores the lines of each test, and the duration of each that does not fail."""

    def __init__(self):
        self.coverage = coverage.Coverage(config_file=False, branch=True, include=list(map(str, files_in(SOURCES))))
        self.coverage.set_option("run:core", "ctrace")  # the default records a line only for the first test
        self.seconds = Counter()
        self.failed = set()

    def pytest_load_initial_conftests(self):
        self.coverage.start()

    def pytest_runtest_logstart(self, nodeid):
        self.coverage.switch_context(nodeid)

    def pytest_runtest_logreport(self, report):
        self.seconds[report.nodeid] += report.duration
        if report.failed:
            self.failed.add(report.nodeid)

    def pytest_sessionfinish(self, exitstatus):
        self.coverage.stop()
        self.coverage.save()
        for test in sorted(self.failed):  # it would seem to detect every mutant
            print(f"Left out, as it fails without a mutation: {test}", file=sys.__stdout__, flush=True)
            del self.seconds[test]
        if exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED):
            DURATIONS.write_text(json.dumps(self.seconds))


class Selector:
    """A pytest plugin that runs only the given tests, in that order, and limits the time of a mutant."""

    def __init__(self, tests):
        self.tests = tests

    def pytest_load_initial_conftests(self):
        signal.alarm(900)

    def pytest_sessionstart(self):
        settings.register_profile("no-shrinking", settings(), phases=[Phase.explicit, Phase.generate], database=None)
        settings.load_profile("no-shrinking")

    def pytest_collection_modifyitems(self, items):
        by_id = {item.nodeid: item for item in items}
        items[:] = [by_id[test] for test in self.tests if test in by_id]

    def pytest_runtest_logstart(self):
        signal.setitimer(signal.ITIMER_PROF, 30)  # CPU seconds


def run_pytest(arguments, plugin):
    """Return the exit code of pytest in a child process, or the negative number of the signal that ended it."""
    if pid := os.fork():
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    # Also without a mutation: a browser does not start under this limit, which would count as a detection.
    resource.setrlimit(resource.RLIMIT_AS, (8 << 30, 8 << 30))
    with LOG.open("w", buffering=1) as sys.stdout:
        sys.stderr = sys.stdout
        options = ["-q", "--tb=line", "--assert=plain", "--timeout=0", "-m", "not needs_root"]
        os._exit(pytest.main([*options, *arguments], plugins=[plugin]))


def is_declaration(node):
    """Return whether a node is a union of types or an option of a dataclass. mypy checks those."""
    if node.parent is None:
        return False
    if node.type == "decorator":
        return "@dataclass" in node.get_code()
    is_annotation = node.parent.type in ("annassign", "tfpdef", "funcdef") and node.type not in ("suite", "simple_stmt")
    return (is_annotation and node.get_previous_sibling() in (":", "->")) or is_declaration(node.parent)


def mutations(path):
    """Yield (path, line, operator, occurrence) for each mutation of a file."""
    nodes = list(ast_nodes(get_ast_from_path(path)))
    for name in OPERATORS:
        operator = OperatorProvider()[name]()
        places = ((node, line) for node in nodes for (line, _), _ in operator.mutation_positions(node))
        for occurrence, (node, line) in enumerate(places):
            if not is_declaration(node):
                yield path, line, name, occurrence


def compiles(mutation):
    """Return whether a mutant is valid Python. Any test would detect `if not name := value`."""
    path, _, operator, occurrence = mutation
    try:
        compile(mutate_code(path.read_text(), OperatorProvider()[operator](), occurrence), path, "exec")
    except SyntaxError:
        return False
    return True


def covering_tests(path, line):
    """Return the tests that run a line, fastest first. For a line that runs on import, those that use its file."""
    data, seconds = coverage.CoverageData(), json.loads(DURATIONS.read_text())
    data.read()
    by_line = data.contexts_by_lineno(str(path.resolve()))
    tests = set(by_line.get(line, ()))
    if tests == {""}:
        tests = set().union(*by_line.values())
    return sorted(tests & seconds.keys(), key=lambda test: (seconds[test], test))


def run_tests(tests):
    """Return the result for the present mutant. Most fail in the first batch, which has few files to collect."""
    for batch in filter(None, (tests[:30], tests[30:])):
        code = run_pytest(["-x", *sorted({test.partition("::")[0] for test in batch})], Selector(batch))
        failures = [line for line in LOG.read_text().splitlines() if line.startswith(("FAILED ", "ERROR "))]
        if code:
            return f"detected: {failures[0]}" if failures else f"UNDECIDED: exit code {code}"
    return f"SURVIVED {len(tests)} tests"


def report(path, line, operator, occurrence):
    """Test one mutation, and print its result and the changed line."""
    with use_mutation(path, OperatorProvider()[operator](), occurrence) as (original, mutant):
        result = run_tests(covering_tests(path, line))
    changed = next(new for old, new in zip(original.splitlines(), mutant.splitlines(), strict=False) if old != new)
    print(f"{path}:{line} {operator} {occurrence} {result}\n    {changed.strip()}", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("copy", type=Path, help="a new folder, or that of an earlier sample to reuse its coverage")
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("--size", type=int, default=100)
    parser.add_argument("--tests", nargs="+", default=["tests/unit", "tests/cases"], help="for a new folder")
    parser.add_argument("--sources", nargs="+", default=SOURCES, help="draw from this part of the sources only")
    options = parser.parse_args()
    if not (options.copy / DURATIONS).exists():
        subprocess.run(["git", "clone", "--quiet", ".", options.copy], check=True)
    os.chdir(options.copy)
    sys.path[0] = str(Path.cwd())
    for package in PRELOADED:
        importlib.import_module(package)
    gc.freeze()
    sys.dont_write_bytecode = False
    if not DURATIONS.exists():
        run_pytest(options.tests, Recorder())
    if not DURATIONS.exists():
        sys.exit(f"The tests did not run: see {LOG.resolve()}")
    sys.dont_write_bytecode = True  # Python could mistake the bytecode of a mutant for that of the original
    population = [mutation for path in files_in(options.sources) for mutation in mutations(path)]
    print(f"{min(options.size, len(population))} of {len(population)} mutations", flush=True)
    drawn = random.Random(options.seed).sample(population, min(2 * options.size, len(population)))
    for mutation in islice(filter(compiles, drawn), options.size):
        report(*mutation)


if __name__ == "__main__":
    main()
