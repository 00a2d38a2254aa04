"""Keep the files that meshproof writes away from other users, and out of the user's Git repository."""

import os
import re
import subprocess
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

GITIGNORE = ".gitignore"


def open_private(path: str, flags: int) -> int:
    """Open a file, and create it with mode 0600. This is an `opener` for `open`."""
    return os.open(path, flags, 0o600)


def ignore_in_git(folder: Path) -> None:
    """Make Git ignore a folder that holds only meshproof's files, unless it has a .gitignore. Raises OSError."""
    with suppress(FileExistsError), open(folder / GITIGNORE, "x", encoding="utf-8", opener=open_private) as file:
        file.write("# Written by meshproof. This folder is not for version control.\n*\n")
    hand_back([folder / GITIGNORE])  # Git disregards one that it cannot read


def make_private_folder(folder: Path) -> None:
    """Create a folder with mode 0700 that Git ignores. An existing one is the user's, and stays as it is."""
    if not folder.is_dir():
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        ignore_in_git(folder)


def exclude_from_git(file: Path) -> bool:
    """Make Git ignore a file among the user's own, through .git/info/exclude. Raises OSError.

    Returns:
        False if Git tracks the file, so that no pattern can keep it out of the next commit.
    """
    file = file.resolve()

    def git(*arguments: str) -> str | None:
        command = ["git", "-C", str(file.parent), *arguments]
        with suppress(FileNotFoundError):
            result = subprocess.run(command, capture_output=True, check=False)
            return None if result.returncode else os.fsdecode(result.stdout).removesuffix("\n")
        return None

    if git("rev-parse", "--is-inside-work-tree") != "true":
        return True
    if git("--literal-pathspecs", "ls-files", "--", file.name):
        return False
    if git("check-ignore", "--", f"./{file.name}") is None:
        pattern = re.sub(r"[\\*?\[ ]", r"\\\g<0>", f"/{git('rev-parse', '--show-prefix')}{file.name}")
        patterns = file.parent / str(git("rev-parse", "--git-path", "info/exclude"))
        patterns.parent.mkdir(exist_ok=True)
        with patterns.open("ab") as stream:
            stream.write(os.fsencode(f"\n{pattern}\n"))
    return True


def hand_back(paths: Iterable[Path]) -> None:
    """Under sudo, give these paths to the user who ran it, who could not read private files of root."""
    user, group = (os.environ.get(name, "") for name in ("SUDO_UID", "SUDO_GID"))
    if os.geteuid() == 0 and user.isdecimal() and group.isdecimal():
        for path in paths:
            with suppress(OSError):  # some file systems have no owners
                os.chown(path, int(user), int(group), follow_symlinks=False)
