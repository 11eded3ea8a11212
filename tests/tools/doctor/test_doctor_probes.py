"""`doctor` sends the user to the log of a member that waits, so its own probes must not show up there."""

import json

import pytest

from tests.support.doctor import FaultyCluster, make_certificates
from tests.support.processes import MINIRAFT
from tests.support.waiting import until

pytestmark = pytest.mark.slow


def test_probing_a_waiting_member_leaves_no_warning_about_certificates(tmp_path):
    directory = tmp_path / "tls"
    make_certificates(f"--out={directory}", *(f"--member=n{number}" for number in range(1, 5)))
    with FaultyCluster(tmp_path, MINIRAFT, 4, certificates=directory) as patient:
        _, waiting, *lost = patient.members
        for member in (*lost, waiting):
            member.kill()
        waiting.log_file.unlink()
        waiting.start()
        until(lambda: "n2 runs, but waits" in patient.examine(timeout_seconds=1)["summary"], "n2 to wait")
        patient.stop(waiting)
        events = map(json.loads, waiting.log_file.read_text().splitlines())
        warnings = [str(event) for event in events if event["level"] == "warn"]
        assert [warning for warning in warnings if "certificate" in warning] == []
