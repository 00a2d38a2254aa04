"""The agent's modules, as a pod imports them from memory."""

import ast
import subprocess
import sys
from pathlib import Path
from typing import get_type_hints

import pytest

from meshproof.probes import agent, messages
from meshproof.probes.agent import run
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_bundle import AGENT, BOOT, COMMAND, RELAY, agent_modules, agent_program

MODULES = agent_modules(AGENT) | agent_modules(RELAY)


def test_every_module_but_the_types_is_sent():
    files = {f"{agent.__name__}.{path.stem}" for path in Path(agent.__file__).parent.glob("[a-z]*.py")}
    assert files - MODULES.keys() == set()
    assert messages.__name__ not in MODULES


def test_typing_is_used_only_in_annotations():
    for name, source in MODULES.items():
        tree = ast.parse(source)
        annotations = (getattr(node, key, None) for node in ast.walk(tree) for key in ("annotation", "returns"))
        annotated = {node for annotation in annotations if annotation for node in ast.walk(annotation)}
        evaluated = {node.id for node in ast.walk(tree) if isinstance(node, ast.Name) and node not in annotated}
        assert not evaluated & {
            "Any",
            "BinaryIO",
            "Callable",
            "Iterable",
            "cast",
            *filter(str.isalnum, vars(messages)),
        }, name


@pytest.mark.parametrize("entry", [AGENT, RELAY])
def test_startup_avoids_slow_imports(entry):
    boot = BOOT.replace("sys.modules[entry].run_from_stdin()", "print(*sys.modules)")
    argv = [sys.executable, *COMMAND[1:-1], boot]
    imported = subprocess.run(argv, input=agent_program(entry), capture_output=True, check=True).stdout.decode().split()
    assert entry in imported
    assert not {"ssl", "typing"} & set(imported)


@pytest.mark.parametrize("name", run.OPERATIONS)
def test_runner_and_agent_agree_on_the_types(name):
    request, _deadline, result = get_type_hints(run.OPERATIONS[name]).values()
    declared = getattr(ops, name)
    assert (declared.name, declared.request_type, declared.result_type) == (name, request, result)


def test_an_unknown_operation_is_rejected_before_any_runs(monkeypatch):
    monkeypatch.setitem(run.OPERATIONS, "read", lambda *_: pytest.fail("it ran"))
    with pytest.raises(ValueError, match="unknown operation 'raed': expected one of listen"):
        run.run({"deadline": 1, "operations": [{"op": "read"}, {"op": "raed"}]})


def test_annotations_are_not_evaluated():
    """Python 3.8 parses `list[int]` and `int | None`, but cannot evaluate them."""
    for name, source in MODULES.items():
        if any(isinstance(node, ast.FunctionDef | ast.AnnAssign) for node in ast.walk(ast.parse(source))):
            assert "from __future__ import annotations" in source, name
