"""The flag and the log lines of automatic defragmentation."""

import json
import sys

MINIRAFT = (sys.executable, "-m", "miniraft")
AUTO, WAITS, DONE = "--auto-defragment", "--auto-defragment waits", "finished defragmenting"


def events(member, message):
    lines = member.log_file.read_text().split("\n")[:-1]
    return [event for line in lines if line.startswith("{") and (event := json.loads(line))["msg"] == message]
