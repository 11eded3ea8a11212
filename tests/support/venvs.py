"""Virtual environments for unmodified third-party programs, cached between test runs.

Client libraries need other versions of protobuf, or conflict with our packages. The environments are keyed
by their requirements and stored in $XDG_CACHE_HOME/miniraft-tests (for root in /var/cache/miniraft-tests,
so that programs that run as another user can read them).
"""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from pathlib import Path

from tests.support.environment import for_downloads
from tests.support.requirements import require

_INSTALL_TIMEOUT_SECONDS = 500


def cache_directory() -> Path:
    """Returns the directory the environments are kept in."""
    if os.geteuid() == 0:
        return Path("/var/cache/miniraft-tests")
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "miniraft-tests"


def venv_python(name: str, *requirements: str) -> Path:
    """Returns the Python of an environment with `requirements`; makes it the first time.

    Skips the test (or fails it, see `require`) when the packages cannot be installed.
    """
    python = _base_python()
    words = "\n".join([str(python), sys.version, *requirements])
    directory = cache_directory() / f"{name}-{hashlib.sha256(words.encode()).hexdigest()[:12]}"
    directory.parent.mkdir(parents=True, exist_ok=True)
    with directory.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # another test run may be making it
        ready = directory / "ready"
        if not ready.exists():
            problem = _make(python, directory, requirements)
            require(not problem, f"{' '.join(requirements)} for {python}", f"pip said: {problem[-500:]}")
            ready.touch()
    return directory / "bin" / "python"


def _make(python: Path, directory: Path, requirements: tuple[str, ...]) -> str:
    """Creates the environment; returns an error message, or "" on success."""
    shutil.rmtree(directory, ignore_errors=True)
    # Uses our own pip, because installing another takes longer than most of the requirements.
    pip = [
        sys.executable,
        "-m",
        "pip",
        "--python",
        directory / "bin" / "python",
        "--disable-pip-version-check",
    ]
    make = [python, "-m", "venv", "--without-pip", directory]
    for command in (make, [*pip, "install", "--quiet", *requirements]):
        try:
            done = subprocess.run(
                command, env=for_downloads(), capture_output=True, text=True, timeout=_INSTALL_TIMEOUT_SECONDS
            )
        except subprocess.TimeoutExpired:
            return f"not finished after {_INSTALL_TIMEOUT_SECONDS} s"
        except OSError as error:
            return str(error)
        if done.returncode != 0:
            return done.stderr or done.stdout
    return ""


def _base_python() -> Path:
    """The interpreter we run on, or the system's where only root could execute ours."""
    own = Path(sys.base_prefix, "bin", f"python3.{sys.version_info.minor}").resolve()
    if os.geteuid() != 0 or all(parent.stat().st_mode & 0o001 for parent in own.parents):
        return own
    return Path(shutil.which("python3", path="/usr/bin:/bin") or own)


def plain_environment() -> dict[str, str]:
    """Returns the environment without the variables that would configure a third-party program."""
    prefixes = ("ETCD", "PATRONI", "PG", "PYTHON", "SSL_CERT_FILE")
    return {name: value for name, value in os.environ.items() if not name.startswith(prefixes)}
