"""What the log says about requests: who asked for which keys, and never a value or password."""

import json
from contextlib import closing
from http.client import HTTPConnection

import pytest

from miniraft.api.operations import OPERATIONS
from miniraft.api.request_log import content
from miniraft.client import Client, put
from miniraft.pb.rpc_pb2 import PutRequest, RangeRequest, TxnRequest
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import MINIRAFT, running_server


def test_keys_stay_text_and_are_bounded():
    request = RangeRequest(key=b'a\n\x1b"\xff', limit=5, sort_target="MOD", keys_only=True)
    shown = content(RangeRequest, request.SerializeToString())
    assert shown == r'key:"a\n\x1b\"\xff" limit:5 sort_target:MOD keys_only:true'
    long = PutRequest(key=b"k" * 100_000, value=b"secret")
    assert content(PutRequest, long.SerializeToString()) == f'key:"{"k" * 256}"... value_size:6'
    many = TxnRequest(success=[{"request_put": {"key": b"\0" * 1000}}] * 128)
    assert len(content(TxnRequest, many.SerializeToString())) < 1510
    assert content(PutRequest, b"\xff") == "(malformed)"


def test_no_request_shows_a_value_or_password():
    secrets = {"value": b"secret", "password": "secret", "hashedPassword": "secret"}
    tried = 0
    for kind in (operation.request for operation in OPERATIONS):
        for name in secrets.keys() & kind.DESCRIPTOR.fields_by_name.keys():
            assert "secret" not in content(kind, kind(**{name: secrets[name]}).SerializeToString())
            tried += 1
    assert tried >= 6
    compare = TxnRequest(compare=[{"key": b"k", "value": b"secret"}])
    assert content(TxnRequest, compare.SerializeToString()) == 'compare:< key:"k" value_size:6 >'


@pytest.mark.real_time
def test_level_debug_logs_every_request_while_it_is_set(tmp_path):
    def set_level(level):
        with closing(HTTPConnection(address, timeout=PATIENCE_SECONDS)) as connection:
            connection.request("PUT", "/config/local/log", json.dumps({"Level": level}))
            assert connection.getresponse().status == 204

    with running_server(tmp_path, "--bcrypt-cost=4", program=MINIRAFT) as address:
        with Client(address, timeout=PATIENCE_SECONDS) as client:
            client.put("before", "1")
            set_level("DEBUG")
            client.put("during", "1")
            set_level("INFO")
            client.put("after", "1")
            set_level("DEBUG")
            client.auth.add_user("root", "secret")
            client.auth.grant_role("root", "root")
            client.auth.enable()
        with Client(address, user="root", password="secret", timeout=PATIENCE_SECONDS) as client:
            client.transaction(then=[put("who", "secret" * 100)])
            client.get("who")
            client.get("a line is written after its response")
        text = (tmp_path / "server.log").read_text()
    assert "secret" not in text
    lines = [json.loads(line) for line in text.splitlines() if '"request stats"' in line]
    by_content = {line["request content"]: line for line in lines}
    assert [
        key for key in ("before", "during", "after") if any(key + '"' in line for line in by_content)
    ] == ["during"]
    assert by_content['success:< request_put:< key:"who" value_size:600 > >']["user"] == "root"
    read = by_content['key:"who"']
    assert (read["user"], read["response type"]) == ("root", "/etcdserverpb.KV/Range")
    assert read["remote"].startswith("127.0.0.1:")
    assert read["response size"] > 600
