"""The agent's modules, as a pod imports them from memory."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest

from meshproof.probes import agent
from meshproof.probes.runtime.agent_bundle import AGENT, BOOT, COMMAND, RELAY, agent_modules, agent_program

MODULES = agent_modules(AGENT) | agent_modules(RELAY)


def test_every_module_is_sent():
    files = {f"{agent.__name__}.{path.stem}" for path in Path(agent.__file__).parent.glob("[a-z]*.py")}
    assert files - MODULES.keys() == set()


def test_typing_is_used_only_in_annotations():
    for name, source in MODULES.items():
        tree = ast.parse(source)
        annotations = (getattr(node, key, None) for node in ast.walk(tree) for key in ("annotation", "returns"))
        annotated = {node for each in annotations if each for node in ast.walk(each)}
        evaluated = {node.id for node in ast.walk(tree) if isinstance(node, ast.Name) and node not in annotated}
        assert not evaluated & {"Any", "BinaryIO", "Callable", "Iterable", "cast"}, name


@pytest.mark.parametrize("entry", [AGENT, RELAY])
def test_startup_avoids_slow_imports(entry):
    boot = BOOT.replace("sys.modules[entry].run_from_stdin()", "print(*sys.modules)")
    argv = [sys.executable, *COMMAND[1:-1], boot]
    imported = subprocess.run(argv, input=agent_program(entry), capture_output=True, check=True).stdout.decode().split()
    assert entry in imported
    assert not {"ssl", "typing"} & set(imported)
