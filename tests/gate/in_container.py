"""Runs `make test` where a new user might, on the base of the image. It is the stage `container`.

That system has another Python and another OpenSSL than most hosts. So the tests of the stage `medium` run
there too, and certificates are compared with the real etcd.
"""

import os
import re
import shlex
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from tests.gate import checkout, needs
from tests.gate.stages import MEDIUM_TESTS

_AS_ROOT = """
apt-get update -qq
apt-get install -y -qq --no-install-recommends make >/dev/null
useradd --create-home user
exec runuser --user user -- sh -ec "$0"
"""
_AS_USER = f"""
mkdir -p "$HOME/My Projects/miniraft"
cd "$HOME/My Projects/miniraft"
tar --extract
make .venv/installed-test

nowhere=http://127.0.0.1:9
export http_proxy=$nowhere https_proxy=$nowhere HTTP_PROXY=$nowhere HTTPS_PROXY=$nowhere
unset no_proxy NO_PROXY
make test
.venv/bin/pytest {shlex.join(MEDIUM_TESTS)}
MINIRAFT_REAL_ETCD=/etcd .venv/bin/pytest tests/certs/test_same_as_etcd.py
"""
_PASSED_ON = (
    "http_proxy",
    "https_proxy",
    "no_proxy",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "MINIRAFT_REQUIRE_ALL",
)


def main() -> int:
    if needs.unmet([needs.docker, needs.git_checkout]):
        return 0  # the suite has said what is missing
    base = re.search(r"^FROM (\S+)", Path("Dockerfile").read_text(), re.MULTILINE)[1]
    # Volumes are faster than a container's own file system.
    options = ["--rm", "--init", "--interactive", "--volume=/home", "--volume=/tmp"]
    options += [f"--env={name}" for name in _PASSED_ON if name in os.environ]
    if sys.platform == "linux" and not needs.unmet([needs.etcd]):
        options.append(f"--volume={needs.etcd().parent}:/etcd:ro")
    with tempfile.TemporaryFile() as file:
        with tarfile.open(fileobj=file, mode="w") as archive:
            for path in checkout.files():
                archive.add(path)
        file.seek(0)
        command = ["docker", "run", *options, base, "sh", "-ec", _AS_ROOT, _AS_USER]
        return subprocess.run(command, stdin=file).returncode


if __name__ == "__main__":
    sys.exit(main())
