"""`make-mirror` keeps working where a guard is refused, is too large, or was changed by another client."""

import bisect

import pytest

from miniraft.client import Client, RequestTooLargeError, key_range, prefix, rpcs
from miniraft.client import messages as pb
from miniraft.pb.auth_pb2 import Permission
from tests.late_writes.relay import LATE, WriteRelay
from tests.support.etcdctl import running
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import FAST_ELECTION, PROGRAMS, running_server
from tests.support.waiting import until

pytestmark = pytest.mark.slow
MAX_REQUEST_BYTES = 4000


@pytest.fixture(scope="module", params=["miniraft", "etcd"])
def address(request, tmp_path_factory):
    flags = (*FAST_ELECTION, "--bcrypt-cost=4", f"--max-request-bytes={MAX_REQUEST_BYTES}")
    with running_server(tmp_path_factory.mktemp("m"), *flags, program=PROGRAMS[request.param]()) as address:
        yield address


@pytest.fixture
def client(address):
    with Client(address, user="root", password="secret", timeout=PATIENCE_SECONDS) as client:
        client.delete(prefix(""))
        yield client


def mirror(directory, source, destination, *flags):
    words = ("make-mirror", "--prefix=a/", "--dest-prefix=b/", destination, *flags)
    return running(directory, "--endpoints", source, *words)


def wait_for_copy(run, client, name):
    def is_copied():
        assert run.process.poll() is None, run.err
        return (copy := client.get(f"b/{name}")) and copy.value == client.get(f"a/{name}").value

    until(is_copied, name)


def test_values_at_the_size_limit_are_copied(address, client, tmp_path):
    def is_too_large(size_bytes):
        try:
            client.put("c/1", bytes(size_bytes))
        except RequestTooLargeError:
            return True
        return False

    largest = bytes(bisect.bisect_left(range(MAX_REQUEST_BYTES + 1), True, key=is_too_large) - 1)
    for name in "12":
        client.put(f"a/{name}", largest)
    with mirror(tmp_path, address, address) as run:
        wait_for_copy(run, client, "2")
        client.put("a/3", largest)
        wait_for_copy(run, client, "3")


def test_no_key_of_another_client_is_touched(address, client, tmp_path):
    foreign = client.put("b/0", "foreign").revision
    for name in "123":
        client.put(f"a/{name}", "1")
    with (
        WriteRelay(address, 5, LATE) as relay,
        mirror(tmp_path, address, relay.address, "--keep-extra-keys") as run,
    ):
        wait_for_copy(run, client, "3")
        overwritten = [client.put(f"b/{name}", "foreign").revision for name in "12"]
        for value in "12":
            client.put("a/4", value)
            wait_for_copy(run, client, "4")
        assert relay.taken
        relay.deliver_late()
    assert client.get("b/4").text == "2"
    assert [client.get(f"b/{name}").mod_revision for name in "012"] == [foreign, *overwritten]


def test_a_long_queue_that_is_drained_keeps_a_guard(address, client, tmp_path):
    for number in range(300):
        client.put(f"a/{number:03}", "job")
    # The deletion takes three transactions.
    with WriteRelay(address, 304, LATE) as relay, mirror(tmp_path, address, relay.address) as run:
        wait_for_copy(run, client, "299")
        client.delete(key_range("a/000", "a/290"))
        client.put("a/new", "job")
        wait_for_copy(run, client, "new")
        assert b"b/new" in relay.taken[1]


def test_a_user_who_may_only_write_can_mirror(address, client, tmp_path):
    only_write = Permission(permType=Permission.WRITE, key=b"b/", range_end=b"b0")
    for name in ("root", "writer"):
        client.auth.add_user(name, "secret")
        client.auth.add_role(name)
        client.auth.grant_role(name, name)
    client.call(rpcs.ROLE_GRANT_PERMISSION, pb.AuthRoleGrantPermissionRequest(name="writer", perm=only_write))
    client.auth.enable()
    users = ("--user=root:secret", "--dest-user=writer:secret", "--keep-extra-keys")
    try:
        # The relay takes the write that would have shown that guards are denied.
        with WriteRelay(address, 2, LATE) as relay, mirror(tmp_path, address, relay.address, *users) as run:
            for value in "123":
                client.put("a/1", value)
                wait_for_copy(run, client, "1")
            relay.deliver_late()
        assert client.get("b/1").text == "3"
    finally:
        client.auth.disable()
