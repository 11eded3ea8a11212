"""The client in Python programs: pickle and copy, green threads, and settings from the environment."""

import asyncio
import copy
import importlib
import os
import pickle
import subprocess
import sys

import pytest

from miniraft.client import (
    AsyncClient,
    Client,
    EtcdError,
    UnavailableError,
    errors,
    get_range,
    prefix,
    put,
    rpcs,
)
from miniraft.client import messages as pb
from miniraft.client.environment import read_settings
from miniraft.errors import Code
from tests.support.certificates import CertificateAuthority
from tests.support.dns_server import dns_records
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import FAST_ELECTION, PROGRAMS, Tls, running_server


@pytest.fixture(autouse=True)
def set_variables(monkeypatch):
    for name in list(os.environ):
        if name.startswith("ETCDCTL_"):
            monkeypatch.delenv(name)
    return lambda **values: [monkeypatch.setenv(f"ETCDCTL_{name}", value) for name, value in values.items()]


@pytest.fixture(scope="module")
def secure(tmp_path_factory):
    """A member that requires client certificates: its address, and the variables for the files."""
    directory = tmp_path_factory.mktemp("secure")
    ca = CertificateAuthority(directory)
    own, ann = (
        ca.issue("server", hosts=("127.0.0.1", "localhost", "good.test")),
        ca.issue("ann"),
    )
    tls = Tls(own.cert_file, own.key_file, ca.cert_file)
    with running_server(directory, *FAST_ELECTION, program=PROGRAMS["miniraft"](), tls=tls) as address:
        yield address, {"CACERT": ca.cert_file, "CERT": ann.cert_file, "KEY": ann.key_file}


# Pickle and copy ----------------------------------------------------------------------------
def clones(thing):
    return [copy.copy(thing), copy.deepcopy(thing), *(pickle.loads(pickle.dumps(thing, n)) for n in (2, 5))]


@pytest.mark.real_time
def test_every_result_can_be_pickled_and_copied(etcd):
    with Client(etcd.endpoint, timeout=PATIENCE_SECONDS) as client:
        client.put("p/a", "1")
        client.auth.add_role("pickled")
        client.auth.permit("pickled", prefix("p/"), "READ")
        client.call(rpcs.ALARM, pb.AlarmRequest(action="ACTIVATE", memberID=7, alarm="NOSPACE"))
        (alarm,) = client.maintenance.alarms()
        client.maintenance.disarm(alarm)
        with client.watch(prefix("p/"), previous=True) as watch:
            results = [
                client.put("p/a", "2", previous=True),
                client.transaction(then=[put("p/b", "1"), get_range(prefix("p/"))]),
                client.get("p/a"),
                client.get_range(prefix("p/"), limit=1),
                next(client.list_folder("p")),
                client.delete("p/a", previous=True),
                watch.next(PATIENCE_SECONDS),
                client.leases.status(client.leases.grant(100)),
                *client.cluster.members(),
                *client.auth.permissions("pickled"),
                client.maintenance.status(),
                client.maintenance.hash_keyspace(),
                alarm,
                client.call(rpcs.RANGE, pb.RangeRequest(key=b"p/b")),
            ]
    for result in results:
        for clone in clones(result):
            assert (type(clone), clone) == (type(result), result)
    assert {(result.revision, result.total, result.more) for result in clones(results[3])} == {
        (results[1].revision, 2, True)
    }
    assert set(result_classes()) <= set(map(type, results))


def result_classes():
    """The tuples that are defined beside public calls, other than those for internal use."""
    for name in ("administration", "keyspace", "leases.lease", "listing", "watches.watch"):
        module = importlib.import_module(f"miniraft.client.{name}")
        for kind in vars(module).values():
            is_own = isinstance(kind, type) and issubclass(kind, tuple) and kind.__module__ == module.__name__
            if is_own and kind.__name__ != "LeasePeriod" and not kind.__name__.startswith("_"):
                yield kind


def test_every_error_can_be_pickled_and_copied():
    for kind in vars(errors).values():
        if isinstance(kind, type) and issubclass(kind, EtcdError):
            error = errors.explain(kind(Code.ABORTED, "the server's text"), "a longer text")
            error.revision = 7  # as for a compaction
            for clone in clones(error):
                assert (type(clone), str(clone), vars(clone)) == (kind, "a longer text", vars(error))


# Green threads ------------------------------------------------------------------------------
PATCHES = {
    "gevent": "import gevent as green, gevent.monkey; gevent.monkey.patch_all(); result = green.Greenlet.get",
    "eventlet": "import eventlet as green; green.monkey_patch(); result = green.greenthread.GreenThread.wait",
}
GREEN = """
import os, signal
from miniraft.client import Client, ClosedError, prefix

client = Client.from_env(timeout=60)
client.put("count", "0")

def count():
    for _ in range(3):
        with client.lock("green"):
            client.put("count", str(int(client.get("count").text) + 1))

with client.mirror("count") as mirror, client.watch("count") as watch:
    reading = green.spawn(lambda: [watch.next().text for _ in range(15)])
    list(map(result, [green.spawn(count) for _ in range(5)]))
    assert result(reading) == [str(n + 1) for n in range(15)]
    mirror.wait_for(watch.revision)
    assert mirror["count"].text == "15"
    with green.Timeout(0.01, False):
        watch.next()
    client.put("count", "after the timeout")
    assert watch.next().text == "after the timeout"

with client.lock("green", ttl=600):
    queued = green.spawn(client.lock("green", ttl=600).acquire)
    while len(client.get_range(prefix("green/"))) < 2:
        green.sleep(0.01)
    queued.kill()
while client.get_range(prefix("green/")):
    green.sleep(0.01)

if os.fork() == 0:
    client.put("count", "child")
    os._exit(0)
assert os.wait()[1] == 0 and client.get("count").text == "child"

signal.signal(signal.SIGTERM, lambda *_: client.close())
with client.watch("quiet") as watch:
    green.spawn(os.kill, os.getpid(), signal.SIGTERM)
    try:
        watch.next()
    except ClosedError:
        print("closed")
"""


@pytest.mark.slow
@pytest.mark.parametrize("tls", [False, True], ids=["plain", "tls"])
@pytest.mark.parametrize("library", PATCHES)
def test_green_threads(library, tls, etcd, secure, set_variables):
    set_variables(**({"ENDPOINTS": secure[0], **secure[1]} if tls else {"ENDPOINTS": etcd.endpoint}))
    command = [sys.executable, "-W", "ignore", "-c", PATCHES[library] + GREEN]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=3 * PATIENCE_SECONDS)
    assert (done.stdout, done.stderr) == ("closed\n", "")


WRONG_NAME = """
import socket, sys
from miniraft.client.transport.certificates import make_context, secure
port, *files = sys.argv[1:]
for name in ("good.test", "bad.test"):
    try:
        connection = socket.create_connection(("127.0.0.1", int(port)))
        context = make_context(*files)
        context.examine_chains()
        secure(connection, f"https://{name}:{port}", context, 60).close()
        print(name, "accepted")
    except OSError as error:
        print(error.verify_message)
"""


@pytest.mark.slow
@pytest.mark.parametrize("library", PATCHES)
def test_host_names_are_verified_with_green_sockets(library, secure):
    address, files = secure
    command = [sys.executable, "-W", "ignore", "-c", PATCHES[library] + WRONG_NAME, address.partition(":")[2]]
    command += map(str, files.values())
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=3 * PATIENCE_SECONDS)
    expected = "good.test accepted\nHostname mismatch, certificate is not valid for 'bad.test'.\n"
    assert done.stdout == expected, done.stderr


# The environment ----------------------------------------------------------------------------
@pytest.mark.real_time
def test_both_clients_connect_as_the_variables_say(secure, set_variables):
    async def read():
        async with AsyncClient.from_env() as client:
            return (await client.get("env")).text

    set_variables(ENDPOINTS=secure[0], COMMAND_TIMEOUT="1m", **secure[1])
    with Client.from_env() as client:
        client.put("env", "1")
    assert asyncio.run(read()) == "1"
    set_variables(CACERT="")
    with Client.from_env() as client, pytest.raises(UnavailableError, match="unknown to the system's"):
        client.get("env")
    set_variables(INSECURE_SKIP_TLS_VERIFY="true")
    with Client.from_env() as client:
        client.put("env", "2")
    assert asyncio.run(read()) == "2"
    with pytest.raises(ValueError, match="supports neither ETCDCTL_INSECURE_SKIP_TLS_VERIFY"):
        Client.from_env(transport="grpcio")


@pytest.mark.parametrize(
    ("variables", "given", "expected"),
    [
        ({}, {}, {"endpoints": ["http://127.0.0.1:2379"]}),
        ({"ENDPOINTS": "https://a, b,"}, {}, {"endpoints": ["https://a:2379", "https://b:2379"]}),
        ({"ENDPOINTS": "http://a,b", "CACERT": "c"}, {}, {"endpoints": ["http://a:2379", "http://b:2379"]}),
        ({"ENDPOINTS": "a", "INSECURE_TRANSPORT": "false"}, {}, {"endpoints": ["https://a:2379"]}),
        ({"USER": "ann:a:b"}, {}, {"user": "ann", "password": "a:b"}),
        ({"USER": "ann:a", "PASSWORD": "b"}, {}, {"user": "ann:a", "password": "b"}),
        ({"USER": "ann"}, {"password": "c"}, {"user": "ann", "password": "c"}),
        ({"USER": "ann:a", "AUTH_JWT_TOKEN": "t"}, {}, {"user": None, "token": "t"}),
        ({"AUTH_JWT_TOKEN": "t"}, {"user": "bob"}, {"user": "bob", "token": None}),
        ({"COMMAND_TIMEOUT": "1m30s"}, {}, {"timeout": 90}),
        (
            {"COMMAND_TIMEOUT": "x", "ENDPOINTS": "a"},
            {"timeout": 1, "endpoints": "b"},
            {"timeout": 1, "endpoints": "b"},
        ),
    ],
)
def test_what_the_variables_mean(variables, given, expected, set_variables):
    set_variables(**variables)
    arguments = read_settings(given).arguments
    assert {name: arguments.get(name) for name in expected} == expected


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("ENDPOINTS", "ftp://a"),
        ("USER", "ann"),
        ("COMMAND_TIMEOUT", "5"),
        ("COMMAND_TIMEOUT", "0s"),
        ("INSECURE_TRANSPORT", "no"),
    ],
)
def test_an_invalid_variable_is_named(name, value, set_variables):
    set_variables(**{name: value})
    with pytest.raises(ValueError, match=f"^ETCDCTL_{name}"):
        Client.from_env()


@pytest.mark.real_time
def test_endpoints_from_srv_records_must_prove_the_domain(secure, set_variables, monkeypatch):
    async def write():
        async with AsyncClient.from_env() as client:
            await client.put("srv", "1")

    record = [(0, 0, int(secure[0].rpartition(":")[2]), "localhost.")]
    with dns_records(
        monkeypatch, {f"_etcd-client-ssl._tcp.{domain}": record for domain in ("good.test", "bad.test")}
    ):
        set_variables(
            DISCOVERY_SRV="good.test", INSECURE_DISCOVERY="false", COMMAND_TIMEOUT="1m", **secure[1]
        )
        asyncio.run(write())
        set_variables(DISCOVERY_SRV="bad.test")
        with pytest.raises(UnavailableError, match=r"not for bad\.test"):
            asyncio.run(write())
