"""What git says about the checkout in the working directory."""

import hashlib
import os
import subprocess
from pathlib import Path


def git(*words: str) -> str:
    """Returns the output. Raises OSError without git, and CalledProcessError if it refuses."""
    return subprocess.run(["git", *words], capture_output=True, text=True, check=True).stdout


def git_paths(command: str, *words: str) -> list[str]:
    return git(command, "-z", *words).split("\0")[:-1]


def files() -> list[str]:
    """All that git does not ignore, committed or not."""
    known = git_paths("ls-files", "--cached", "--others", "--exclude-standard")
    return sorted(path for path in set(known) if Path(path).is_file())


def fingerprint() -> str | None:
    """A hash of the files' names, modes and contents; None outside a git checkout."""
    try:
        paths = files()
    except (OSError, subprocess.CalledProcessError):
        return None
    digest = hashlib.sha256()
    for path in paths:
        content = hashlib.sha256(Path(path).read_bytes()).hexdigest()
        digest.update(f"{path}\0{os.access(path, os.X_OK)}\0{content}".encode())
    return digest.hexdigest()
