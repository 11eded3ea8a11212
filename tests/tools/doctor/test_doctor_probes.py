"""What `doctor` finds out about a member beyond its status.

It sends the user to the log of a member that waits, so its own probes must not show up there.
"""

import json
import shutil

import pytest

from miniraft.tools.migrate.restore import RestoreRequest, restore_snapshot
from tests.support.doctor import FaultyCluster, issue_again, make_certificates
from tests.support.etcdctl import run_ours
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


def test_a_member_that_was_restored_from_another_backup_is_known_to_run(tmp_path):
    with FaultyCluster(tmp_path, MINIRAFT, 3) as patient:
        for file in ("older.db", "newer.db"):
            patient.client.put("saved in", file)
            patient.client.at(patient.members[0].url).get("saved in")  # so that this member has applied it
            saved = run_ours(
                f"--endpoints={patient.members[0].url}", "snapshot", "save", str(tmp_path / file)
            )
            assert saved.code == 0
        listed = ",".join(f"{member.name}={member.peer_url}" for member in patient.members)
        for member in patient.members:
            member.kill()
        for member, file in zip(patient.members, ("newer.db", "newer.db", "older.db"), strict=True):
            shutil.rmtree(member.data)
            flags = {
                "name": member.name,
                "initial_cluster": listed,
                "initial_advertise_peer_urls": member.peer_url,
            }
            restore_snapshot(RestoreRequest(tmp_path / file, member.data, **flags))
            member.start()
        at = [member.url for member in patient.members[:2]]
        until(
            lambda: run_ours(f"--endpoints={','.join(at)}", "endpoint", "health").code == 0,
            "n1 and n2 to serve",
        )
        until(lambda: "n3 runs, but waits" in patient.examine(at=at)["summary"], "n3 to wait")
        advice = patient.examine(at=at)["findings"]["unreachable"]["advice"]
        assert advice.startswith("Its log says what it waits for")

        patient.members[2].kill()
        found = patient.examine(at=at)["findings"]["unreachable"]
        assert found["advice"].startswith("Start the member again")
        assert "has not joined since the cluster was restored" in found["evidence"][0]


def test_only_the_ca_is_reported_if_a_members_certificates_have_just_been_renewed(tmp_path):
    directory = tmp_path / "tls"
    make_certificates(f"--out={directory}", "--member=n1")
    for name, ca in (("peer-ca", "peer-ca"), ("n1-peer", "peer-ca"), ("n1-server", "ca")):
        issue_again(directory, name, ca, days_left=10.5)
    with FaultyCluster(tmp_path, MINIRAFT, 1, certificates=directory) as patient:
        issue_again(directory, "n1-peer", "peer-ca")
        issue_again(directory, "n1-server", "ca")
        expected = [f"the file {directory}/peer-ca.crt of n1 expires in 10 days"]
        until(
            lambda: patient.examine()["findings"]["certificate-expiry"]["evidence"] == expected,
            "the reload",
        )
