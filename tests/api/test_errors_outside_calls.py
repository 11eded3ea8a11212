"""Work for one call that runs in a timer or during an apply may fail, and the member goes on.

Time is virtual. An error that would stop a real member leaves `pass_time` or the change of a user here.
"""

from unittest.mock import Mock

import pytest

from miniraft.api.call import UnexpectedError
from miniraft.api.current_rules import LastingAccess
from miniraft.api.direct import DirectStreamCall, DirectUnaryCall
from miniraft.api.services.key_queue import KeyQueue
from miniraft.api.web import gateway
from miniraft.api.web.pages import Monitoring, Response
from miniraft.common import der
from miniraft.errors import KeyNotFound
from miniraft.http.exchange import RemoteAddress
from miniraft.http.http1 import Http1Connection
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.lock_pb2 import LockRequest
from miniraft.storage.watch.stream import WatchStream
from tests.api.direct_client import LOCK, PUT, WATCH, Client
from tests.api.responses.large_responses import ALL, LIST, Grpc, Json, Member
from tests.api.services.keep_alive_client import Client as KeepAliveClient

WRITE = rpc.PutRequest(key=b"k")


@pytest.fixture
def client():
    client = Client()
    yield client
    client.context.stop()


@pytest.fixture
def bug(caplog):
    """A function that fails. The test has to reach it, and its error has to be logged."""
    yield Mock(side_effect=ZeroDivisionError)
    assert ZeroDivisionError in [
        record.exc_info[0] for record in caplog.get_records("call") if record.exc_info
    ]


def errors(client):
    return [*map(type, client.errors)]


def test_the_check_of_a_watch_after_a_change_of_users(client, bug, monkeypatch):
    broken, _ = client.watch(b"k")
    _, events = client.watch(b"k")
    monkeypatch.setattr(LastingAccess, "check", lambda _, call: call is broken and bug())
    client.service.authorization.users.add_user("ada", b"", no_password=True)
    client.put(b"k")
    assert (errors(client), len(events[-1].events)) == ([UnexpectedError], 1)


@pytest.mark.parametrize("is_slow", [True, False], ids=["slow request", "request stats"])
def test_the_log_line_about_a_call(client, bug, monkeypatch, is_slow):
    monkeypatch.setattr("miniraft.api.context.request_fields", bug)
    client.context.log_calls(is_on=not is_slow)
    client.service.delay_ms = 500 if is_slow else 10
    client.call(PUT, rpc.PutRequest(key=b"missing", ignore_value=True))
    _, responses = client.call(PUT, WRITE)
    client.host.pass_time(500)
    assert (errors(client), len(responses), client.context.waiting) == ([KeyNotFound], 1, {})


def test_the_count_of_a_call_for_top(client, bug):
    client.context.count_in([Mock(ended=bug)])
    client.service.delay_ms = 10
    _, responses = client.call(PUT, WRITE)
    client.host.pass_time(10)
    assert (errors(client), len(responses)) == ([], 1)


def test_the_refusal_at_a_deadline(client, bug, monkeypatch):
    monkeypatch.setattr(DirectUnaryCall, "refuse", bug)
    client.service.hold_writes = True
    client.call(PUT, WRITE, timeout=b"10m")
    client.host.pass_time(100)
    assert client.context.waiting == {}


def test_the_end_of_a_stream(client, bug, monkeypatch):
    monkeypatch.setattr(DirectStreamCall, "finish", bug)
    KeepAliveClient(client.context).call.end_requests()
    client.host.pass_time(100)
    assert client.context.waiting == {}


def test_the_timer_for_progress_notices(client, bug, monkeypatch):
    monkeypatch.setattr(WatchStream, "notify_progress", bug)
    request = rpc.WatchRequest(create_request={"key": b"k", "progress_notify": True})
    client.stream(WATCH, request, rpc.WatchResponse)
    client.host.pass_time(2 * client.context.progress_interval_ms)
    assert errors(client) == [UnexpectedError]


def test_giving_up_the_place_of_a_cancelled_lock(client, bug, monkeypatch):
    monkeypatch.setattr(KeyQueue, "abandon", bug)
    client.service.grant_lease(1, 60)
    client.service.delay_ms = 10
    call, _ = client.call(LOCK, LockRequest(name=b"lock", lease=1))
    call.cancel()
    client.host.pass_time(10)
    assert client.context.waiting == {}


def test_the_extension_of_leases_whose_renewals_wait(client, bug, monkeypatch):
    service = client.service
    service.renewal_delay_ms, service.extend_leases = 1000, Mock()
    broken, intact = KeepAliveClient(client.context, 1), KeepAliveClient(client.context, 2)
    monkeypatch.setattr(service.authorization, "check_lease_write", lambda _, lease: lease == 1 and bug())
    for _ in range(2):
        service.tick(election_ticks=10)
    assert ([*map(type, broken.ends)], intact.ends) == ([UnexpectedError], [])
    service.extend_leases.assert_called_once_with([2])


def test_a_watch_that_has_waited_for_memory(bug, monkeypatch):
    member = Member()
    blockers = member.block()
    Grpc(member).send("Watch/Watch", rpc.WatchRequest(create_request={**ALL, "start_revision": 1}))
    member.run(0)
    monkeypatch.setattr(WatchStream, "resume", bug)
    for blocker in blockers:
        blocker.connection.lost()
    member.assert_idle()
    assert not member.api.context.watch_streams


def test_sending_a_response_that_was_converted_to_json_in_steps(bug, monkeypatch):
    member, convert = Member(), gateway._JsonCall._convert
    monkeypatch.setattr(gateway._JsonCall, "_convert", lambda call, pieces, _: convert(call, pieces, bug))
    client = Json(member).send("KV/Range", LIST)
    member.run()
    assert client.connection.is_over


def test_a_later_step_of_decoding_json_requests(bug, monkeypatch):
    member, steps = Member(), iter((lambda: True, bug))
    monkeypatch.setattr(gateway.JsonStreamCall, "_take_some", lambda _: next(steps)())
    client = Json(member).send("Watch/Watch", rpc.WatchRequest())
    member.run()
    assert (client.connection.is_over, member.api.context.waiting) == (True, {})


def test_the_response_of_a_page_that_has_waited(bug, monkeypatch):
    async def answer(*_):
        await member.host.sleep(10)
        return Response(200, (), b"ok")

    member = Member()
    monkeypatch.setattr(Monitoring, "answer", answer)
    monkeypatch.setattr("miniraft.api.application._respond", bug)
    connection = Http1Connection(RemoteAddress("127.0.0.1", 1, False), member.api.open_exchange, Mock())
    connection.receive(b"GET /health HTTP/1.1\r\nhost: x\r\n\r\n")
    member.run()
    assert connection.is_over


# The name in a certificate --------------------------------------------------------------------
UTF8, PRINTABLE, T61, BMP = 0x0C, 0x13, 0x14, 0x1E


def sequence(*parts):
    return der.encode(der.SEQUENCE_TAG, b"".join(parts))


def name(tag, value, oid="0603550403"):
    return der.encode(0x31, sequence(bytes.fromhex(oid), der.encode(tag, value)))


@pytest.mark.parametrize(
    ("subject", "expected"),
    [
        (name(UTF8, "zoë".encode()), "zoë"),
        (name(PRINTABLE, b"*.a&b"), "*.a&b"),
        (name(T61, "zoë".encode("latin-1")), "zoë"),
        (name(BMP, "zoë".encode("utf-16-be")), "zoë"),
        (name(UTF8, b"first") + name(UTF8, b"last"), "last"),
        (name(UTF8, b"an organisation", oid="060355040a"), ""),
        (name(UTF8 | 0x20, der.encode(UTF8, b"in parts")), ""),
        (b"\x31\x80" + name(UTF8, b"of no stated length")[2:] + b"\0\0", ""),
    ],
)
def test_a_call_is_known_by_a_certificate_that_cryptography_refuses(client, monkeypatch, subject, expected):
    algorithm = sequence(bytes.fromhex("06082a8648ce3d040302"), b"\5\0")  # ECDSA, with a NULL that Java adds
    issuer = sequence(name(UTF8, b"ca"))
    signed = sequence(der.encode(2, b"\5"), algorithm, issuer, sequence(), sequence(subject), sequence())
    monkeypatch.setattr(DirectUnaryCall, "client_certificate", lambda _: sequence(signed, algorithm))
    client.service.hold_writes = True
    call, _ = client.call(PUT, WRITE)
    client.service.authorization.enabled = True
    client.service.credentials.accepts_certificates = True
    with pytest.raises(StopIteration) as end:
        call.caller().send(None)
    assert end.value.value.username == expected
