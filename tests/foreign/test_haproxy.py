"""The manual's configuration for HAProxy keeps each client's user, and leaves a member that has failed."""

import contextlib
import signal

import pytest

from miniraft.client import Client, PermissionDeniedError, UnavailableError, rpcs
from miniraft.client import messages as pb
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.proxies import haproxy_of_the_manual, running_haproxy
from tests.support.tls_cluster import NAMES, PROGRAMS, TlsCluster
from tests.support.waiting import until

pytestmark = pytest.mark.programs


class CheckedCluster(TlsCluster):
    """Its members have a port for health checks, and its clients go through `proxy_port`."""

    def __init__(self, directory):
        super().__init__(directory)
        self.metrics_ports = {name: free_port() for name in NAMES}
        self.proxy_port = free_port()

    def command(self, name):
        return [*super().command(name), f"--listen-metrics-urls=http://127.0.0.1:{self.metrics_ports[name]}"]

    def flags(self, *names):
        endpoints, *others = super().flags(*names)
        return [endpoints if names else f"--endpoints=https://127.0.0.1:{self.proxy_port}", *others]


@pytest.fixture
def cluster(tmp_path):
    with CheckedCluster(tmp_path) as cluster:
        yield cluster


@pytest.fixture
def proxy(cluster, tmp_path):
    ports = {name: (cluster.client_ports[name], cluster.metrics_ports[name]) for name in NAMES}
    port = cluster.proxy_port
    with running_haproxy(tmp_path, haproxy_of_the_manual(port, ports), port) as proxy:
        yield proxy


@pytest.fixture
def client(cluster, proxy):
    files = {"cacert": cluster.ca, "cert": cluster.client.cert_file, "key": cluster.client.key_file}
    with Client(f"https://{proxy.address}", timeout=PATIENCE_SECONDS, **files) as client:
        yield client


def test_clients_keep_their_users_and_leave_a_member_that_hangs_or_is_killed(cluster, proxy, client):
    etcdctl = PROGRAMS["etcdctl-3.5"]()
    for line in ("user add root:secret", "user add admin --no-password", "role add own"):
        cluster.ask(*line.split())
    for line in ("role grant-permission own readwrite a", "user grant-role admin own", "auth enable"):
        cluster.ask(*line.split())
    client.put("a", "0")
    with pytest.raises(PermissionDeniedError):
        client.get("b")

    def serving_member():
        with contextlib.suppress(UnavailableError):
            member_id = client.call(rpcs.RANGE, pb.RangeRequest(key=b"a")).header.member_id
            return names[member_id]

    names = {member.id: member.name for member in client.cluster.members()}
    with client.watch("a") as changes:
        hanging = until(serving_member, "an answer")
        cluster.processes[hanging].send_signal(signal.SIGSTOP)
        until(lambda: f"etcd/{hanging} is DOWN" in proxy.log(), proxy.log)
        assert until(serving_member, "another member") != hanging
        client.put("a", "1")
        assert changes.next(PATIENCE_SECONDS).value == b"1"

        cluster.processes[hanging].send_signal(signal.SIGCONT)
        cluster.wait_serving(hanging)
        killed = until(serving_member, "an answer")
        cluster.kill(killed)
        assert until(serving_member, "another member") != killed
        cluster.run(etcdctl, "put", "a", "2", "--dial-timeout=60s", "--command-timeout=60s")
        assert changes.next(PATIENCE_SECONDS).value == b"2"
    assert client.get("a").version == 3
