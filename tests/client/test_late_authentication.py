"""A client with a password and a certificate logs in when authentication is enabled after its first call."""

import pytest

from miniraft.client import Client, NotFoundError, PermissionDeniedError, UnauthenticatedError, connection
from miniraft.client import messages as pb
from miniraft.client.leases import renewer
from tests.support.certificates import CertificateAuthority
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import FAST_ELECTION, PROGRAMS, Tls, running_server
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


@pytest.fixture(scope="module", params=["miniraft", "etcd"])
def connect(request, tmp_path_factory):
    """Returns a client for a user. Its certificate names no user, unless that is root's."""
    directory = tmp_path_factory.mktemp(request.param)
    ca = CertificateAuthority(directory)
    own = ca.issue("server")
    certificates = {name: ca.issue(name) for name in ("machine", "root")}
    tls = Tls(own.cert_file, own.key_file, ca.cert_file)

    def connect(user, certificate="machine", password="secret"):
        issued = certificates[certificate]
        files = {"cacert": ca.cert_file, "cert": issued.cert_file, "key": issued.key_file}
        return Client(address, user=user, password=password, timeout=PATIENCE_SECONDS, **files)

    flags = (*FAST_ELECTION, "--bcrypt-cost=4")
    with running_server(directory, *flags, program=PROGRAMS[request.param](), tls=tls) as address:
        with connect("root") as admin:
            for name in ("root", "ann"):
                admin.auth.add_user(name, "secret")
                admin.auth.add_role(name)
                admin.auth.grant_role(name, name)
        yield connect


@pytest.fixture
def client(connect):
    with connect("root") as client:
        client.put("a", "1")
        yield client
    with connect("root") as admin:
        admin.auth.disable()


def watch(client):
    with client.watch("a", start=1) as changes:
        return changes.next(PATIENCE_SECONDS)


def watch_responses(client):
    with client.watch_responses(pb.WatchCreateRequest(key=b"a")) as responses:
        return not responses.next(PATIENCE_SECONDS).canceled


CALLS = {
    "get": lambda client: client.get("a"),
    "put": lambda client: client.put("a", "2"),
    "administration": lambda client: client.auth.users(),
    "snapshot": lambda client: all(client.maintenance.snapshot()),
    "watch": watch,
    "watch_responses": watch_responses,
}


@pytest.mark.parametrize("call", CALLS)
def test_the_first_call_afterwards_succeeds(client, call):
    client.auth.enable()
    assert CALLS[call](client)


def test_a_lease_is_still_renewed(client, monkeypatch):
    monkeypatch.setattr(renewer, "STREAM_DELAY_SECONDS", 3600)
    with client.lease(150) as lease:
        client.put("leased", "", lease=lease)
        client.auth.enable()
        granted = lease._renewed_period
        monkeypatch.undo()
        lease._renewer.wake()
        until(lambda: lease._renewed_period != granted or lease.lost)
        assert not lease.lost, lease.trouble


def test_a_real_refusal_is_still_reported(client, connect):
    with connect("ann") as ann:
        with pytest.raises(NotFoundError):
            ann.auth.delete_user("nobody")
        client.auth.enable()
        with pytest.raises(PermissionDeniedError):
            ann.get("a")


@pytest.mark.parametrize("call", ["get", "put", "watch"])
def test_a_client_with_roots_certificate_stops_acting_as_root(client, connect, monkeypatch, call):
    with connect("ann", "root") as ann:
        ann.get("a")
        client.auth.enable()
        monkeypatch.setattr(connection, "_AUTH_OFF_SECONDS", 0)
        with pytest.raises(PermissionDeniedError):
            CALLS[call](ann)


@pytest.mark.parametrize("password", ["secret", "wrong"])
def test_so_does_one_whose_reads_need_no_quorum(client, connect, password):
    def is_refused():
        try:
            ann.get("a", serializable=True)
        except (PermissionDeniedError, UnauthenticatedError):
            return True
        return False

    with connect("ann", "root", password) as ann:
        assert not is_refused()
        client.auth.enable()
        until(is_refused, "a refusal")
