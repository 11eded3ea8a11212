"""A `make-mirror` that is started again leaves no key in the copy that the source has deleted meanwhile."""

import re
import signal

import pytest

from miniraft.client import prefix, put
from miniraft.testing import Etcd
from tests.support.etcdctl import run_ours, running
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


@pytest.fixture
def etcd():
    with Etcd() as etcd:
        yield etcd


def mirror(etcd, *flags):
    return (
        "--endpoints",
        etcd.endpoint,
        "make-mirror",
        etcd.endpoint,
        "--prefix=a/",
        "--dest-prefix=b/",
        *flags,
    )


def names(etcd, start):
    return [pair.key.decode().removeprefix(start) for pair in etcd.client.get_range(prefix(start))]


def fill(etcd, keys):
    for first in range(0, len(keys), 100):
        etcd.client.transaction(then=[put(name, "1") for name in keys[first : first + 100]])


def test_extra_keys_are_refused_before_anything_is_written(etcd):
    shared = [f"{number:04}" for number in range(1100)]  # more than a page
    fill(etcd, [f"{side}/{name}" for side in "ab" for name in shared] + ["a/new", "b/0500x", "b/z", "c"])
    revision = etcd.client.get("c").mod_revision
    ours = run_ours(*mirror(etcd))
    assert ours.code == 1
    assert "For example: b/0500x, b/z\n" in ours.error_text
    assert etcd.client.get_range("c").revision == revision


@pytest.mark.parametrize(
    ("flag", "left"), [("--delete-extra-keys", ["1", "3"]), ("--keep-extra-keys", ["0", "1", "2", "3", "4"])]
)
def test_a_flag_decides_about_extra_keys(etcd, tmp_path, flag, left):
    fill(etcd, ["a/1", "a/3", "b/0", "b/1", "b/2", "b/4", "c"])
    with running(tmp_path, *mirror(etcd, flag, "--max-txn-ops=2")) as run:
        run.wait_for(b"The first copy is complete")
    assert (names(etcd, "a/"), names(etcd, "b/"), names(etcd, "c")) == (["1", "3"], left, [""])


def test_the_source_is_not_deleted_as_extra_keys(etcd):
    fill(etcd, ["a/1"])
    ours = run_ours(*mirror(etcd, "--dest-prefix=a", "--delete-extra-keys"))
    assert (ours.code, names(etcd, "a")) == (128, ["/1"])


def test_a_stopped_mirror_prints_the_revision_from_which_it_resumes(etcd, tmp_path):
    fill(etcd, ["a/1"])
    with running(tmp_path, *mirror(etcd)) as run:
        run.wait_for(b"The first copy is complete")
        revision = etcd.client.put("a/2", "1").revision
        until(lambda: names(etcd, "b/") == ["1", "2"], "the copy")
        run.process.terminate()
        assert run.process.wait(PATIENCE_SECONDS) == -signal.SIGTERM
    _, printed = re.findall(r"--rev=(\d+)", run.err.decode())
    assert int(printed) in (revision, revision + 1)  # the response to its last write may not have arrived
    etcd.client.delete("a/1")
    with running(tmp_path, *mirror(etcd, f"--rev={printed}")):
        until(lambda: names(etcd, "b/") == ["2"], "the deletion")


def test_a_key_with_a_lease_stops_the_mirror_until_the_user_has_chosen(etcd):
    start = etcd.client.put("a/1", "1").revision
    leased = etcd.client.put("a/2", "1", lease=etcd.client.leases.grant(600)).revision
    copying = run_ours(*mirror(etcd))
    assert (copying.code, copying.last_error, names(etcd, "b/")) == (1, "Error: the key a/2 has a lease", [])
    following = run_ours(*mirror(etcd, f"--rev={start}"))
    assert (following.code, names(etcd, "b/")) == (1, ["1"])
    assert f"--rev={leased}." in following.error_text


def test_skipped_keys_are_neither_copied_nor_deleted_at_the_destination(etcd, tmp_path):
    lease = etcd.client.leases.grant(600)
    etcd.client.transaction(then=[put("a/moved", "1", lease=lease), put("a/gets-a-lease", "1")])
    with running(tmp_path, *mirror(etcd, "--skip-leased-keys")) as run:
        run.wait_for(b"The first copy is complete")
        assert names(etcd, "b/") == ["gets-a-lease"]
        etcd.client.put("b/moved", "by its owner")
        etcd.client.delete("a/moved")
        etcd.client.transaction(then=[put(f"a/{name}", "2", lease=lease) for name in ("new", "gets-a-lease")])
        etcd.client.put("a/z", "1")
        until(lambda: "z" in names(etcd, "b/"), "the last key")
    assert names(etcd, "b/") == ["moved", "z"]
