"""What is concluded from leases, logs and HAProxy's statistics."""

import json

from miniraft.learn.lab.audit import AuditLog
from miniraft.learn.lab.balancer import in_rotation
from miniraft.learn.lab.state import Lease, read_lease, with_holder

LEASE = Lease("host_1", acquired_ms=100_000, renewed_ms=130_000, duration_ms=15_000)


def test_the_holder_is_the_first_to_say_so_after_the_lease_was_acquired():
    acquired = {"node1": (50.0, 11), "node2": (100.2, 22), "node3": (150.0, 33)}
    assert with_holder(LEASE, acquired)[-2:] == ("node2", 22)


def test_a_lease_of_a_past_run_or_a_released_one_has_no_holder():
    assert with_holder(LEASE, {"node1": (50.0, 11)}).node == ""
    assert with_holder(LEASE._replace(identity=""), {"node1": (100.2, 11)}).node == ""


def test_a_lease_runs_down_from_its_last_renewal():
    assert [LEASE.seconds_left(now_ms) for now_ms in (130_000, 144_500, 145_000, 200_000)] == [15, 1, 0, 0]


def test_each_field_of_a_lease_is_optional():
    assert read_lease({}) == Lease("", 0, 0, 0)
    whole = {"holderIdentity": "a", "leaseDurationSeconds": 15, "renewTime": "1970-01-01T00:00:02.500000Z"}
    assert read_lease(whole) == Lease("a", 0, 2500, 15_000)


def test_a_server_that_fails_its_first_check_is_still_in_rotation():
    rows = ("FRONTEND,OPEN", "node1,UP", "node2,UP 1/2", "node3,DOWN", "BACKEND,UP")
    statistics = "# pxname,svname,status\n" + "".join(f"apiservers,{row}\n" for row in rows)
    assert in_rotation(statistics) == {"node1", "node2"}
    assert in_rotation("") == in_rotation("<html>\nsomething else") == set()


def test_a_broken_line_of_the_audit_log_is_no_request(tmp_path):
    log = AuditLog(tmp_path / "audit", tmp_path / "policy")
    entry = json.dumps({"verb": "create", "objectRef": {"resource": "deployments", "name": "web"}})
    (tmp_path / "audit").write_text(f"{entry[:20]}\n[]\n{entry}\n")
    log.read()
    assert (log.requests, log.last) == (1, "create deployments web")
