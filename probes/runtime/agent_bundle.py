"""Bundle the probe agent's modules into one source text that runs in a pod without installation."""

from __future__ import annotations

import ast
from functools import cache
from graphlib import TopologicalSorter
from itertools import chain
from pathlib import Path

PACKAGE = "meshproof.probes.agent."
FOLDER = Path(__file__).parents[1] / "agent"


@cache
def agent_source() -> str:
    """Concatenate the modules in dependency order. Raises graphlib.CycleError on an import cycle."""
    modules = {path.stem: AgentModule(path.read_text("utf-8")) for path in sorted(FOLDER.glob("*.py"))}
    order = list(TopologicalSorter({name: module.dependencies for name, module in modules.items()}).static_order())
    imports = dict.fromkeys(chain.from_iterable(modules[name].imports for name in order))
    bodies = [f"# --- {name} ---\n\n{modules[name].body}\n" for name in order if modules[name].body]
    return "\n\n".join(["\n".join(["from __future__ import annotations\n", *imports, ""]), *bodies])


class AgentModule:
    """An agent module, split into imports and body.

    Attributes:
        needs: the agent modules that it imports.
        imports: its standard-library imports, except `typing`: annotations are never evaluated.
        body: the remaining source, without the module docstring.
    """

    def __init__(self, text: str) -> None:
        self.dependencies: list[str] = []
        self.imports: list[str] = []
        # Imports precede the first two blank lines. Parsing only that part is ten times faster.
        head, separator, rest = text.partition("\n\n\n")
        omitted: set[int] = set()
        for statement in ast.parse(head).body:
            if self._consume_header(statement):
                omitted.update(range(statement.lineno, (statement.end_lineno or statement.lineno) + 1))
        kept = (line for number, line in enumerate(head.split("\n"), 1) if number not in omitted)
        self.body = ("\n".join(kept) + separator + rest).strip("\n")

    def _consume_header(self, statement: ast.stmt) -> bool:
        """Record an import, and return whether the statement is omitted from the body."""
        match statement:
            case ast.Expr(value=ast.Constant(value=str())):
                return statement.lineno == 1
            case ast.ImportFrom(module="__future__" | "typing"):
                return True
            case ast.ImportFrom(module=str(module)) if module.startswith(PACKAGE):
                self.dependencies.append(module.removeprefix(PACKAGE))
                return True
            case ast.Import() | ast.ImportFrom():
                self.imports.append(ast.unparse(statement))
                return True
        return False
