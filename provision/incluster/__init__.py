"""Programs that run in pods without the runner. Like the probe agent, they need only Python 3.8's standard library."""

from __future__ import annotations

from pathlib import Path
from typing import Any

_NOBODY = 65534


def python_container(name: str, image: str, program: str, *arguments: str) -> dict[str, Any]:
    """Return a container that runs a module of this package and meets the "restricted" Pod Security Standard."""
    api, source = (Path(__file__).with_name(f"{module}.py").read_text(encoding="utf-8") for module in ("api", program))
    return {
        "name": name,
        "image": image,
        "command": ["python3", "-uc", source.replace(f"from {__name__}.api import request\n", api), *arguments],
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "resources": {"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"memory": "128Mi"}},
        "securityContext": {
            "runAsNonRoot": True,
            "runAsUser": _NOBODY,
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"]},
            "seccompProfile": {"type": "RuntimeDefault"},
        },
    }
