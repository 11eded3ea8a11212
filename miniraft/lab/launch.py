"""Turns a child of the fork server into another program, which then ends with the cluster as a member does.

The first argument is the program's environment as JSON, or `null` to inherit it; its command line follows.
"""

from __future__ import annotations

import json
import os
import signal
import sys

if __name__ == "__main__":
    environment, command = json.loads(sys.argv[1]), sys.argv[2:]
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # Python ignores it, and the program would inherit that
    try:
        os.execve(command[0], command, os.environ if environment is None else environment)  # noqa: S606
    except OSError as error:
        print(f"cannot run {command[0]}: {error.strerror}", flush=True)
        sys.exit(126)
