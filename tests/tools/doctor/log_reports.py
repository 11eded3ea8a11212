"""What `doctor --from-log` finds in the text of a log."""

import json

from tests.support.etcdctl import run_ours


def report(data):
    data = data if isinstance(data, bytes) else "\n".join(data).encode()
    done = run_ours("doctor", "--from-log", "-", "-w=json", stdin=data)
    assert done.out, done.error_text
    found = json.loads(done.out)
    assert found["needs_action"] == any(finding["needs_action"] for finding in found["findings"])
    assert done.code == (1 if found["needs_action"] else 3 if found["cannot_tell"] else 0)
    return found


def findings(data):
    return report(data)["findings"]


def problems(data):
    return [finding["name"] for finding in findings(data) if finding["needs_action"]]
