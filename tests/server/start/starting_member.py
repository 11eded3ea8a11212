"""A member that is about to start by its flags, and its peer."""

from miniraft.common.urls import parse_initial_cluster
from miniraft.datadir.directory import DataDirectory
from miniraft.member.start.bootstrap import new_cluster
from miniraft.pb import peer_pb2
from miniraft.server.start.bootstrap import bootstrap
from miniraft.server.start.by_flags import ByFlags
from miniraft.server.tls.context import TlsOptions
from tests.support.free_ports import free_ports
from tests.support.servers import single_config

NO_TLS = TlsOptions()


def bootstrap_by_flags(config, directory):
    placement = ByFlags()
    return bootstrap(placement.begin_run(config, NO_TLS), directory, NO_TLS, placement)


class StartingMember:
    """m1 is to be started; m2 is its peer."""

    def __init__(self, tmp_path, scheme_of_m2="http", host_of_m2="127.0.0.1", **changes):
        own, other = free_ports(2)
        self.urls = {"m1": f"http://127.0.0.1:{own}", "m2": f"{scheme_of_m2}://{host_of_m2}:{other}"}
        self.initial_cluster = ",".join(f"{name}={url}" for name, url in self.urls.items())
        self.config = single_config(
            tmp_path,
            initial_cluster=self.initial_cluster,
            initial_advertise_peer_urls=(self.urls["m1"],),
            **changes,
        )
        self.directory = DataDirectory(tmp_path / "m1")
        self.initial = new_cluster(parse_initial_cluster(self.initial_cluster), "m1", "etcd-cluster")

    async def start(self):
        return await bootstrap_by_flags(self.config, self.directory)

    def description(self, *, started=(), without="", **changes):
        fields = {"bootstrapped": True, "cluster_id": self.initial.cluster_id, "member_name": "m2"}
        reply = peer_pb2.DescribeReply(**{**fields, **changes})
        for member in self.initial.members:
            if member.name == without:
                continue
            urls = ["http://127.0.0.1:1"] if member.name in started else []
            reply.members.add(id=member.id, name=member.name, peer_urls=member.peer_urls, client_urls=urls)
        return reply

    def close(self, started=None):
        if started is not None:
            started.wal.close()
            started.store.close()
        self.directory.release()
