"""Runs programs of other projects."""

import os
import shutil
import subprocess
from contextlib import contextmanager

from tests.support.requirements import require


@contextmanager
def running(directory, *command):
    """Runs a program in a directory; a failure shows the end of its log."""
    program = shutil.which(command[0])
    require(program is not None, command[0], "put it on the PATH (github.com has releases of it)")
    log = directory / f"{command[0]}.log"
    environment = {"HOME": str(directory), "PATH": os.environ["PATH"]}
    with log.open("wb") as output:
        process = subprocess.Popen(
            [program, *command[1:]], cwd=directory, env=environment, stdout=output, stderr=output
        )
    try:
        yield
    except BaseException:
        print(log.read_text(errors="replace")[-5000:])
        raise
    finally:
        process.kill()
        process.wait()
