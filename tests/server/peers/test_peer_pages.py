"""`/members` and `/version` at a peer URL."""

import asyncio
import json
import ssl
from contextlib import closing
from http.client import HTTPConnection, HTTPSConnection

import pytest

from miniraft.client import Client
from miniraft.common.version import SERVER_VERSION
from tests.server.peers.helpers import HTTPS, mutual_tls
from tests.support.certificates import CertificateAuthority
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.peer_ends import End
from tests.support.server_under_test import MINIRAFT, running_server

pytestmark = pytest.mark.real_time


def ask(connection, path, method="GET", body=None):
    connection.request(method, path, body)
    response = connection.getresponse()
    return response.status, response.read()


def test_the_members_are_listed_as_in_etcd(tmp_path):
    port, other = free_port(), f"http://127.0.0.1:{free_port()}"
    peer = f"http://127.0.0.1:{port}"
    flags = (
        f"--listen-peer-urls={peer}",
        f"--initial-advertise-peer-urls={peer}",
        f"--initial-cluster=m1={peer}",
    )
    with (
        running_server(tmp_path, *flags, program=MINIRAFT) as address,
        Client(address, timeout=PATIENCE_SECONDS) as client,
        closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE_SECONDS)) as connection,
    ):
        client.cluster.add([other], learner=True)
        ids = {member.name: member.id for member in client.cluster.members()}
        expected = [
            {"id": ids["m1"], "peerURLs": [peer], "name": "m1", "clientURLs": [f"http://{address}"]},
            {"id": ids[""], "peerURLs": [other], "isLearner": True},
        ]
        assert json.loads(ask(connection, "/members")[1]) == sorted(expected, key=lambda member: member["id"])
        assert json.loads(ask(connection, "/version")[1])["etcdserver"] == SERVER_VERSION
        assert ask(connection, "/members", body=b"ignored")[0] == 200
        assert ask(connection, "/members", "POST")[0] == 405
        assert ask(connection, "/health")[0] == 404


def test_only_callers_with_a_members_certificate_are_answered(tmp_path):
    ca = CertificateAuthority(tmp_path / "ca")
    own = mutual_tls(ca, "member", allowed_common_names=("member",))

    def status(url, caller):
        context = ssl.create_default_context(cafile=ca.cert_file)
        if caller:
            context.load_cert_chain(caller.cert_file, caller.key_file)
        address = url.removeprefix("https://")
        with closing(HTTPSConnection(address, timeout=PATIENCE_SECONDS, context=context)) as connection:
            return ask(connection, "/members")[0]

    async def scenario():
        end = await End(tmp_path / "1", 1, tls=own).start(HTTPS)
        try:
            assert await asyncio.to_thread(status, end.url, own) == 503  # it has no member list yet
            assert await asyncio.to_thread(status, end.url, mutual_tls(ca, "stranger")) == 403
            with pytest.raises((ssl.SSLError, ConnectionError)):
                await asyncio.to_thread(status, end.url, None)
        finally:
            await end.close()

    asyncio.run(scenario())
