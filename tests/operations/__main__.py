"""Watches, mirrors, locks, an election and writers go on while an operator works on their cluster.

    python -m tests.operations --program etcd --members 3 --route nginx

Without options it runs all twelve combinations. `deployment` is the cluster, `application` the program that
uses it, and `schedule` has the operations. It needs the real etcd and etcdctl, nginx and HAProxy.
"""

import argparse
import itertools
import shutil
import sys
import tempfile
import traceback
from functools import partial
from pathlib import Path

import pytest

from tests.operations.schedule import run

_CHOICES = {"program": ("etcd", "miniraft"), "members": ("1", "3"), "route": ("direct", "nginx", "haproxy")}
_TTL_SECONDS = 10  # the default of both clients

say = partial(print, flush=True)


def main():
    parser = argparse.ArgumentParser("python -m tests.operations", description=__doc__.partition("\n")[0])
    for name, choices in _CHOICES.items():
        parser.add_argument(f"--{name}", nargs="+", choices=choices, default=choices, help="default: all")
    options = parser.parse_args()
    failed = []
    for program, members, route in itertools.product(options.program, options.members, options.route):
        command = f"{parser.prog} --program {program} --members {members} --route {route}"
        directory = Path(tempfile.mkdtemp(prefix="miniraft-operations-"))
        say(f"{command}; logs are in {directory} until it has passed")
        try:
            run(program, int(members), route, directory, ttl=_TTL_SECONDS, report=say)
        except (pytest.skip.Exception, pytest.fail.Exception) as missing:
            parser.error(missing.msg)
        except Exception:  # noqa: BLE001 (the other combinations still run)
            say(traceback.format_exc())
            failed.append(f"FAILED. Repeat: {command}")
        else:
            shutil.rmtree(directory)
    say("\n".join(failed) or "passed")
    return 1 if failed else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
