"""TLS in a process in which truststore replaces `ssl.SSLContext`, as pip-system-certs does at startup."""

import subprocess
import sys

import pytest

from miniraft.server.tls.context import TlsOptions
from tests.certs.chains import ANY, write_chain
from tests.support.client_api import served
from tests.support.memory_service import MemoryService
from tests.support.patience import PATIENCE_SECONDS

pytestmark = pytest.mark.real_time


PROGRAM = """
import asyncio, os, ssl, sys
import pytest, truststore

injection, cert, key, ca, other_ca = sys.argv[1:]
os.environ["SSL_CERT_FILE"] = ca  # the system's CAs
if injection != "at-startup":
    from miniraft.client.transport.certificates import make_context
    make_context(ca, None, None)
if injection == "after-uvloop":
    import uvloop
truststore.inject_into_ssl()

from miniraft.client import AsyncClient, Client, EtcdError
from miniraft.server.tls.context import TlsOptions
from tests.support.client_api import served
from tests.support.memory_service import MemoryService
from tests.support.patience import PATIENCE_SECONDS

def put(url, **options):
    with Client(url, timeout=PATIENCE_SECONDS, **options) as client:
        client.put("a", "b")

def put_async(url, **options):
    async def run():
        async with AsyncClient(url, timeout=PATIENCE_SECONDS, **options) as client:
            await client.put("a", "b")
    asyncio.run(run())

def member(trusted_ca):
    tls = TlsOptions(cert, key, trusted_ca, require_client_certificate=True)
    return served(MemoryService(), urls=["https://127.0.0.1:0"], tls=tls)

def by_name(api):
    return api.url.replace("127.0.0.1", "localhost")

with member(ca) as api, member(other_ca) as distrusting:
    for write in (put, put_async):
        write(by_name(api), cacert=ca, cert=cert, key=key)
        write(by_name(api), cert=cert, key=key)
        with pytest.raises(EtcdError, match="is not for 127.0.0.1"):
            write(api.url, cacert=ca, cert=cert, key=key)
        with pytest.raises(EtcdError, match="authority unknown|its key usage"):
            write(by_name(api), cacert=other_ca, cert=cert, key=key)
        with pytest.raises(EtcdError, match="rejects the client certificate"):
            write(by_name(distrusting), cacert=ca, cert=cert, key=key)
"""


@pytest.mark.parametrize(
    ("injection", "leaf"),
    [
        # Only Go's rules accept this leaf, so the handshake needs a second context.
        ("at-startup", (ANY,)),
        pytest.param("after-first-context", (), marks=pytest.mark.slow),
        pytest.param("after-uvloop", (), marks=pytest.mark.slow),
    ],
)
def test_tls_works_and_refuses_another_host_name_and_the_systems_cas(
    tmp_path_factory, pytestconfig, injection, leaf
):
    files = write_chain(tmp_path_factory.mktemp("own"), leaf=leaf)
    *_, other_ca = write_chain(tmp_path_factory.mktemp("other"))
    command = [sys.executable, "-c", PROGRAM, injection, *files, other_ca]
    subprocess.run(command, cwd=pytestconfig.rootpath, check=True, timeout=4 * PATIENCE_SECONDS)


GREEN_PROGRAM = """
import sys, truststore
truststore.inject_into_ssl()
{patch}
from miniraft.client import Client

url, ca, timeout = sys.argv[1:]
for host in ("localhost", "127.0.0.1"):
    Client(url.replace("127.0.0.1", host), cacert=ca, timeout=float(timeout)).put(host, "1")
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "patch",
    ["from gevent import monkey; monkey.patch_all()", "import eventlet; eventlet.monkey_patch()"],
    ids=["gevent", "eventlet"],
)
def test_green_threads_connect_and_check_the_host_name(tmp_path, patch):
    cert, key, ca = write_chain(tmp_path, leaf=())
    with served(MemoryService(), urls=["https://127.0.0.1:0"], tls=TlsOptions(cert, key)) as api:
        command = [
            sys.executable,
            "-c",
            GREEN_PROGRAM.format(patch=patch),
            api.url,
            ca,
            str(PATIENCE_SECONDS),
        ]
        done = subprocess.run(command, capture_output=True, text=True, timeout=4 * PATIENCE_SECONDS)
        assert "is not for 127.0.0.1" in done.stderr
        assert api.keys() == [b"localhost"]
