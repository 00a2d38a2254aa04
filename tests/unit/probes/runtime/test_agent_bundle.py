"""Bundling of the agent's modules into one source text."""

import ast
import builtins
import dis
from collections import Counter
from graphlib import CycleError
from pathlib import Path
from types import CodeType

import pytest

from meshproof.probes.runtime import agent_bundle
from meshproof.probes.runtime.agent_bundle import FOLDER, PACKAGE, agent_source

MODULES = {path.stem: path.read_text() for path in sorted(FOLDER.glob("*.py"))}


def defined(text):
    """Yield a module's top-level names, excluding imports."""
    for statement in ast.parse(text).body:
        if isinstance(statement, (ast.FunctionDef, ast.ClassDef)):
            yield statement.name
        else:
            for node in ast.walk(statement):
                if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
                    yield node.id


def global_names(code):
    """Yield the globals that functions look up at run time."""
    for instruction in dis.get_instructions(code):
        if instruction.opname == "LOAD_GLOBAL":
            yield instruction.argval
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from global_names(constant)


def test_no_name_is_defined_in_two_modules():
    counts = Counter(name for text in MODULES.values() for name in set(defined(text)))
    assert [name for name, count in counts.items() if count > 1] == []


def test_bundle_contains_every_module():
    assert set(defined(agent_source())) == {name for text in MODULES.values() for name in defined(text)}


def test_internal_imports_have_no_aliases():
    for module, text in MODULES.items():
        for node in ast.walk(ast.parse(text)):
            if isinstance(node, ast.ImportFrom) and str(node.module).startswith(PACKAGE):
                assert node.module.removeprefix(PACKAGE) in MODULES
                assert [name.asname for name in node.names if name.asname] == [], module


def test_bundle_defines_every_global():
    code = compile(agent_source(), "<agent>", "exec")
    namespace = {"__name__": "agent"}
    exec(code, namespace)
    assert set(global_names(code)) - {*namespace, *vars(builtins)} == set()


def test_imports_are_deduplicated():
    imports = [
        name.asname or name.name
        for statement in ast.parse(agent_source()).body
        if isinstance(statement, (ast.Import, ast.ImportFrom))
        for name in statement.names
    ]
    assert len(imports) == len(set(imports))
    assert imports[0] == "annotations"


def test_rejects_import_cycle(tmp_path: Path, monkeypatch):
    (tmp_path / "one.py").write_text("from meshproof.probes.agent.other import b\n\na = 1\n")
    (tmp_path / "other.py").write_text("from meshproof.probes.agent.one import a\n\nb = 2\n")
    monkeypatch.setattr(agent_bundle, "FOLDER", tmp_path)
    with pytest.raises(CycleError):
        agent_source.__wrapped__()


def test_strips_docstrings_and_internal_imports(tmp_path: Path, monkeypatch):
    (tmp_path / "first.py").write_text('"""Gone."""\n\nimport os\n\nONE = 1  # stays\n"""Stays."""\n')
    (tmp_path / "second.py").write_text(
        "from __future__ import annotations\n\nimport os\nfrom typing import Any\n\n"
        "from meshproof.probes.agent.first import (\n    ONE,\n)\n\n"
        "import signal\n\n\n"
        "def two() -> Any:\n    return ONE, signal\n"
    )
    monkeypatch.setattr(agent_bundle, "FOLDER", tmp_path)
    assert agent_source.__wrapped__() == (
        "from __future__ import annotations\n\nimport os\nimport signal\n\n\n"
        '# --- first ---\n\nONE = 1  # stays\n"""Stays."""\n\n\n'
        "# --- second ---\n\ndef two() -> Any:\n    return ONE, signal\n"
    )
