"""Watches, mirrors, locks, an election and writers go on while an operator works on their cluster.

    python -m tests.operations --program etcd --members 3 --route nginx

Without options it runs etcd and miniraft in all twelve combinations; `--mixed` has a few runs under harder
conditions instead. `deployment` is the cluster, `application` the program that uses it, and `schedule` has
the operations. It needs the real etcd and etcdctl, nginx and HAProxy.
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

from tests.operations.deployment import CONDITIONS
from tests.operations.schedule import run

_CHOICES = {"members": ("1", "3"), "route": ("direct", "nginx", "haproxy")}
_PROGRAMS = ("etcd", "miniraft")
_MIXED = (
    ("etcd", "3", "direct", ("distant", "restricted", "crowded")),
    ("miniraft", "3", "direct", ("distant", "restricted", "crowded")),
    ("early-etcd", "3", "nginx", ("distant", "restricted")),
)
_TTL_SECONDS = 10  # the default of both clients

say = partial(print, flush=True)


def main():
    parser = argparse.ArgumentParser("python -m tests.operations", description=__doc__.partition("\n")[0])
    parser.add_argument(
        "--program",
        nargs="+",
        choices=(*_PROGRAMS, "early-etcd"),
        default=_PROGRAMS,
        help="early-etcd is 3.4.16; default: the others",
    )
    for name, choices in _CHOICES.items():
        parser.add_argument(f"--{name}", nargs="+", choices=choices, default=choices, help="default: all")
    meanings = "; ".join(f"{name}: {meaning}" for name, meaning in CONDITIONS.items())
    parser.add_argument("--conditions", nargs="+", choices=CONDITIONS, default=(), help=meanings)
    parser.add_argument("--mixed", action="store_true", help="three fixed runs; ignores the other options")
    options = parser.parse_args()
    failed = []
    chosen = itertools.product(options.program, options.members, options.route, [options.conditions])
    for program, members, route, conditions in _MIXED if options.mixed else chosen:
        command = f"{parser.prog} --program {program} --members {members} --route {route}"
        if conditions:
            command += f" --conditions {' '.join(conditions)}"
        directory = Path(tempfile.mkdtemp(prefix="miniraft-operations-"))
        say(f"{command}; logs are in {directory} until it has passed")
        try:
            run(program, int(members), route, directory, ttl=_TTL_SECONDS, conditions=conditions, report=say)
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
