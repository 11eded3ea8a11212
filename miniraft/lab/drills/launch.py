"""Becomes another program, so that a fork server can supervise it.

The arguments are its environment, as JSON, and its command.
"""

import json
import os
import sys

if __name__ == "__main__":
    os.execve(sys.argv[2], sys.argv[2:], json.loads(sys.argv[1]))  # noqa: S606 (no shell is wanted)
