"""Servers for the tests of etcdctl-py: the real etcd and miniraft."""

import contextlib

import pytest

from tests.support.certificates import CertificateAuthority
from tests.support.etcdctl import ComparedServers
from tests.support.server_under_test import PROGRAMS, Tls, running_server

# Cluster and member ids are derived from these flags, so all servers get the same ids.
_SAME_IDS = (
    *("--initial-advertise-peer-urls", "http://127.0.0.1:2"),
    *("--initial-cluster", "m1=http://127.0.0.1:2"),
    *("--advertise-client-urls", "http://127.0.0.1:1"),
)


@pytest.fixture(scope="module", params=["etcd", "miniraft"])
def program(request):
    """A program to start a server with: each test that uses this runs with both."""
    return PROGRAMS[request.param]()


@contextlib.contextmanager
def running_compared_servers(directory, *flags):
    """Yields servers whose answers are identical."""
    with contextlib.ExitStack() as stack:
        yield ComparedServers(
            *(
                stack.enter_context(
                    running_server(directory / name, *_SAME_IDS, *flags, program=PROGRAMS[kind]())
                )
                for name, kind in (("reference", "etcd"), ("etcd", "etcd"), ("miniraft", "miniraft"))
            )
        )


@pytest.fixture(scope="module")
def servers(tmp_path_factory, other_programs):
    """Servers to compare, without TLS."""
    with running_compared_servers(tmp_path_factory.mktemp("compared")) as compared:
        yield compared


@pytest.fixture(scope="module")
def server(program, tmp_path_factory):
    """One server, without TLS."""
    with running_server(tmp_path_factory.mktemp("server"), program=program) as address:
        yield address


@pytest.fixture(scope="session")
def ca(tmp_path_factory):
    """The CA that issues the certificates."""
    return CertificateAuthority(tmp_path_factory.mktemp("ca"))


@pytest.fixture(scope="module")
def tls_server(program, tmp_path_factory, ca):
    """A server that speaks TLS and asks for no client certificate."""
    issued = ca.issue("server")
    with running_server(
        tmp_path_factory.mktemp("tls"), program=program, tls=Tls(issued.cert_file, issued.key_file)
    ) as address:
        yield address


@pytest.fixture(scope="module")
def mutual_tls_server(program, tmp_path_factory, ca):
    """A server that speaks TLS and asks for a client certificate."""
    issued = ca.issue("mutual")
    tls = Tls(issued.cert_file, issued.key_file, ca.cert_file)
    with running_server(tmp_path_factory.mktemp("mtls"), program=program, tls=tls) as address:
        yield address
