"""Set up the access to a lab that the README gives a user: the file from `init`, and the verifier's token."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from meshproof.lab.admin import FaultError, RunningLabAdmin
from meshproof.lab.cluster.verifier import grant_verifier_roles
from meshproof.lab.database.certificates import database_access
from meshproof.paths import IMPORT_ROOT
from meshproof.provision.errors import ProvisionError


@dataclass(frozen=True)
class DefaultAccess:
    """The unedited file that `meshproof init` wrote, and the kubeconfig of its verifier."""

    environment: Path
    kubeconfig: Path


@contextmanager
def default_access(
    admin: RunningLabAdmin, folder: Path, *, python: str = sys.executable, root: Path = IMPORT_ROOT
) -> Iterator[DefaultAccess]:
    """Run `meshproof init`, `rbac --apply` and `kubeconfig` on a lab, and yield the files that they write.

    Args:
        admin: administrative access to a lab with a database. Its verifier's RBAC roles are replaced for the block.
        folder: receives the files. The caller removes it.
        python: the interpreter that runs the commands.
        root: the source tree from which the commands run.

    Raises:
        FaultError: the lab has no database, or a command failed.
    """
    if not admin.topology.database:
        raise FaultError(f"lab {admin.topology.name} has no database; start it with --database")
    access = DefaultAccess(folder / "prod.yaml", folder / "verifier.kubeconfig")
    contexts = [f"--context={region.name}" for region in admin.plan.regions]
    commands = (
        ("init", *contexts, f"--certs-dir={copy_certificates(admin, folder / 'certs')}", "-o", access.environment),
        ("rbac", access.environment, "--apply"),
        ("kubeconfig", access.environment, "-o", access.kubeconfig, "--duration=24h"),
    )
    try:
        for command in commands:
            _run_as_administrator([python, "-m", "meshproof", *map(str, command)], root, admin)
        yield access
    finally:
        with suppress(ProvisionError):  # the lab has stopped
            grant_verifier_roles(admin.plan, admin.folder.admin_kubeconfig)


def copy_certificates(admin: RunningLabAdmin, folder: Path) -> Path:
    """Copy the database's CA and root login to `folder`, named as `cockroach cert` does; return the folder."""
    login = database_access(admin.pki)
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    files = {"ca.crt": login.ca_file, "client.root.crt": login.certificate, "client.root.key": login.key}
    for name, source in files.items():
        shutil.copy(str(source), folder / name)
    return folder


def _run_as_administrator(argv: Sequence[str], root: Path, admin: RunningLabAdmin) -> None:
    variables = os.environ | {"KUBECONFIG": str(admin.folder.admin_kubeconfig)}
    result = subprocess.run(
        argv, cwd=root, env=variables, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )
    if result.returncode:
        raise FaultError(f"`{' '.join(argv[2:])}` exited with {result.returncode}: {result.stderr.strip()[-2000:]}")
