"""--client-cert-optional: a password in place of a certificate."""

import ssl
from contextlib import closing
from pathlib import Path

import grpc
import pytest

from miniraft.pb import rpc_pb2 as rpc
from tests.support.auth_client import GrpcClient, JsonClient, tls_context
from tests.support.certificates import CertificateAuthority
from tests.support.server_under_test import MINIRAFT, Tls, running_server


@pytest.mark.real_time
def test_a_certificate_is_optional_only_while_clients_have_to_log_in(tmp_path):
    ca = CertificateAuthority(tmp_path / "ca")
    served, root = ca.issue("server"), ca.issue("root")
    tls = Tls(served.cert_file, served.key_file, ca.cert_file)
    anonymous = ssl.create_default_context(cafile=ca.cert_file)
    stranger = tls_context(CertificateAuthority(tmp_path / "other").issue("root"), ca.cert_file)
    flags = ("--bcrypt-cost=4", "--client-cert-optional")

    def read(context, headers=None):
        with closing(JsonClient(address, context)) as client:
            return client.post("/v3/kv/range", b'{"key":"YQ=="}', headers)[0]

    with running_server(tmp_path / "m", *flags, tls=tls, program=MINIRAFT) as address:
        with pytest.raises(OSError):  # noqa: PT011 (how a closed connection shows depends on the moment)
            read(anonymous)
        files = (Path(file).read_bytes() for file in (ca.cert_file, root.key_file, root.cert_file))
        with closing(GrpcClient(address, grpc.ssl_channel_credentials(*files))) as client:
            client.call("UserAdd", rpc.AuthUserAddRequest(name="root", password="p"))
            client.call("UserGrantRole", rpc.AuthUserGrantRoleRequest(user="root", role="root"))
            client.call("AuthEnable", rpc.AuthEnableRequest())
            assert client.call("Range", rpc.RangeRequest(key=b"x")).count == 0
            token = {"Authorization": client.login("root", "p")}
        assert (read(anonymous), read(anonymous, token)) == (400, 200)
        with pytest.raises(OSError):  # noqa: PT011
            read(stranger, token)

        with (
            closing(JsonClient(address, anonymous)) as waiting,
            closing(JsonClient(address, anonymous)) as own,
        ):
            assert waiting.post("/v3/kv/put", b'{"key":"YQ=="}')[0] == 400
            assert own.post("/v3/auth/disable", b"{}", token)[0] == 200
            for client in (waiting, own):
                with pytest.raises(OSError):  # noqa: PT011
                    client.post("/v3/kv/put", b'{"key":"YQ=="}')
