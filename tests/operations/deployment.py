"""A cluster as it runs in production: TLS on one port, users, and perhaps a load balancer in front."""

import contextlib
import re
import ssl
from pathlib import Path

from miniraft.client import Client, EtcdError, prefix
from miniraft.client.inspection import read_page
from miniraft.testing.flags import member_flags
from tests.client.clusters import PartitionableCluster
from tests.client.relay import Relay
from tests.support.certificates import CertificateAuthority
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import launch
from tests.support.proxies import running_haproxy, running_nginx
from tests.support.real_etcd import early_etcd
from tests.support.server_under_test import PROGRAMS

TOKEN_TTL_SECONDS = 5
LOGIN = {"user": "app", "password": "secret"}
HOME = "app/"  # the prefix of the applications' keys
CONDITIONS = {
    "distant": "a round trip to a member takes 50 ms",
    "restricted": "the user may touch only their own prefix, with a JWT of 5 s",
    "crowded": "hundreds of short-lived locks beside the long-lived ones",
}
_ROUND_TRIP_SECONDS = 0.05
_PROGRAMS = {**PROGRAMS, "early-etcd": lambda: (str(early_etcd()), "--pre-vote")}
_FLAGS = (
    *("--heartbeat-interval=50", "--election-timeout=500", "--bcrypt-cost=4", "--client-cert-auth"),
    f"--auth-token-ttl={TOKEN_TTL_SECONDS}",
    "--strict-reconfig-check=false",  # otherwise each change of the membership waits for 5 s
)


class Deployment(PartitionableCluster):
    """`members`, and as many `spares` to replace them. Unlike its base, it cannot be partitioned."""

    def __init__(self, program, directory, size, route, conditions):
        self.program = program
        self.command = [*_PROGRAMS[program](), *_FLAGS]
        self.conditions = conditions
        if "restricted" in conditions:
            secret = directory / "jwt-secret"
            secret.write_text("only for this test " * 4)
            self.command.append(
                f"--auth-token=jwt,priv-key={secret},sign-method=HS256,ttl={TOKEN_TTL_SECONDS}s"
            )
        self.directory = directory
        self.route = route
        self.members = list("abc"[:size])
        self.spares = list("xyz"[:size])
        self.ports = {name: free_port() for name in self.members + self.spares}
        self._own_ports = self.ports.copy()
        self._relays = contextlib.ExitStack()
        if "distant" in conditions:
            for name, port in self._own_ports.items():
                relay = Relay(f"127.0.0.1:{port}", round_trip_seconds=_ROUND_TRIP_SECONDS)
                self._relays.enter_context(relay)
                self.ports[name] = int(relay.address.rpartition(":")[2])
        self.peer_urls = {name: f"http://127.0.0.1:{free_port()}" for name in self.ports}
        self.processes = {}
        self.paused = set()
        self.proxy = None
        self._ca = CertificateAuthority(directory / "certificates")
        self.issue_certificates()
        self.client = Client(list(map(self.client_url, self.ports)), timeout=PATIENCE_SECONDS, **self.tls)

    def __enter__(self):
        with contextlib.ExitStack() as stack:
            stack.callback(self._stop)
            for name in self.members:
                self.start(name)
            self.catch_up()
            self._enable_authentication()
            if self.route != "direct":
                self.proxy = stack.enter_context(getattr(self, f"_{self.route}")(free_port()))
            self._running = stack.pop_all()
        return self

    def __exit__(self, *_):
        self._running.close()

    def _enable_authentication(self):
        auth = self.client.auth
        for user in ("root", LOGIN["user"]):
            auth.add_user(user, LOGIN["password"])
            auth.add_role(user)
            auth.grant_role(user, user if "restricted" in self.conditions else "root")
        auth.permit(LOGIN["user"], prefix(HOME), "READWRITE")
        auth.enable()

    def _stop(self):
        self.client.close()
        self._relays.close()
        for name in list(self.processes):
            self.kill(name)

    @property
    def endpoints(self):
        return [f"https://{self.proxy.address}"] if self.proxy else list(map(self.client_url, self.members))

    def client_url(self, name):
        return f"https://127.0.0.1:{self.ports[name]}"

    def at(self, name):
        return self.client.at(self.client_url(name))

    def metric(self, name, metric):
        context = ssl.create_default_context(cafile=self.tls["cacert"])
        context.load_cert_chain(self.tls["cert"], self.tls["key"])
        page = read_page(self.client_url(name), "/metrics", PATIENCE_SECONDS, lambda: context)
        return float(re.search(rf"^{metric} (.+)", page, re.MULTILINE)[1])

    def issue_certificates(self):
        """Overwrites the files that members, proxies and clients share. Without a token, they are root."""
        issued = self._ca.issue("root")
        self.tls = {"cacert": self._ca.cert_file, "cert": issued.cert_file, "key": issued.key_file}

    def start(self, name):
        peers = {member: self.peer_urls[member] for member in self.members}
        flags = member_flags(name, self.directory / name, self.client_url(name), peers[name], cluster=peers)
        flags += [
            f"--listen-client-urls=https://127.0.0.1:{self._own_ports[name]}",
            f"--initial-cluster-state={'existing' if name in self.spares else 'new'}",
            f"--trusted-ca-file={self.tls['cacert']}",
            f"--cert-file={self.tls['cert']}",
            f"--key-file={self.tls['key']}",
        ]
        self.processes[name] = launch([*self.command, *flags], self.directory / f"{name}.log")

    def log(self, name):
        return super().log(name) if name in self.members else ""

    def leader(self):
        for name in set(self.members) - self.paused:
            with contextlib.suppress(EtcdError):
                status = self.at(name).within(2, wait_for_ready=False).maintenance.status()
                if status.leader == status.member_id:
                    return name
        return None

    def _nginx(self, port):
        servers = " ".join(f"server 127.0.0.1:{member} max_fails=0;" for member in self.ports.values())
        config = f"""
            upstream members {{ {servers} }}
            server {{
                listen 127.0.0.1:{port} ssl http2;
                ssl_certificate {self.tls["cert"]};
                ssl_certificate_key {self.tls["key"]};
                grpc_ssl_certificate {self.tls["cert"]};
                grpc_ssl_certificate_key {self.tls["key"]};
                location / {{ grpc_pass grpcs://members; }}
            }}
        """
        return running_nginx(self.directory, config, port)

    def _haproxy(self, port):
        """Its health checks only connect, so a paused member stays in use."""
        bundle = self.directory / "haproxy.pem"
        bundle.write_text(Path(self.tls["cert"]).read_text() + Path(self.tls["key"]).read_text())
        tls = f"ssl crt {bundle} alpn h2"
        options = f"{tls} ca-file {self.tls['cacert']} check no-check-ssl inter 300ms rise 1"
        lines = ["listen members", "mode http", "option redispatch 1", f"bind 127.0.0.1:{port} {tls}"]
        lines += [f"server {name} 127.0.0.1:{member} {options}" for name, member in self.ports.items()]
        return running_haproxy(self.directory, "\n".join(lines), port)
