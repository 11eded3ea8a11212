"""Runs nginx or HAProxy on loopback. A test that uses them needs the marker `programs`.

with running_nginx(tmp_path, nginx_balancer(port, members), port) as nginx:
    Client(nginx.address).get("key")
    nginx.reload()
"""

import contextlib
import os
import re
import shutil
import signal
import socket
from pathlib import Path

from tests.documentation.pages import blocks
from tests.support.certificates import CertificateAuthority
from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import launch
from tests.support.requirements import require
from tests.support.waiting import until

_NGINX_TEMPORARY_PATHS = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")


def nginx_balancer(port, members, certificates=None, *, for_json=False):
    """Returns a configuration that spreads gRPC calls, or JSON requests, over the `HOST:PORT` addresses.

    With `certificates`, a directory from `make_certificates`, both sides use TLS.
    """
    servers = " ".join(f"server {member};" for member in members)
    module, scheme = ("proxy", "http") if for_json else ("grpc", "grpc")
    tls = f"""
        ssl_certificate {certificates}/server.pem;
        ssl_certificate_key {certificates}/server.pem;
        {module}_ssl_certificate {certificates}/client.pem;
        {module}_ssl_certificate_key {certificates}/client.pem;
    """
    return f"""
        upstream members_{port} {{ {servers} }}
        server {{
            listen 127.0.0.1:{port} {"ssl" if certificates else ""} {"" if for_json else "http2"};
            {tls if certificates else ""}
            client_max_body_size 0;
            location / {{ {module}_pass {scheme}{"s" if certificates else ""}://members_{port}; }}
        }}
    """


def haproxy_balancer(port, members, certificates=None):
    """Like `nginx_balancer`, but for HAProxy in HTTP mode, which serves both gRPC and JSON."""
    to_clients, to_members = "", "proto h2"
    if certificates:
        ca = f"ca-file {certificates}/ca.crt"
        to_clients = f"ssl crt {certificates}/server.pem {ca} verify required alpn h2,http/1.1"
        to_members = f"ssl crt {certificates}/client.pem {ca} alpn h2"
    servers = "".join(f"server member{number} {member}\n" for number, member in enumerate(members))
    return f"""
        listen etcd
        mode http
        bind 127.0.0.1:{port} {to_clients}
        timeout check 10s
        balance roundrobin
        retries 3
        retry-on conn-failure
        option redispatch 1
        option httpchk GET /readyz
        http-check connect default proto h1 alpn http/1.1
        default-server check inter 1s rise 1 {to_members}
        {servers}"""


def haproxy_of_the_manual(port, members):
    """Returns the manual's configuration, in TCP mode. `members` has each name's client and metrics port."""
    page = (Path(__file__).parents[2] / "docs/reference/networking.md").read_text()
    (config,) = [block.text for block in blocks(page) if block.title == "haproxy.cfg"]
    for name, (client_port, metrics_port) in members.items():
        ours = f"server {name} 127.0.0.1:{client_port} port {metrics_port}"
        config = re.sub(rf"server {name} \S+:2379 port 2381", ours, config)
    assert "10.0.0." not in config
    return config.replace("bind :2379", f"bind 127.0.0.1:{port}")


def make_certificates(directory):
    """Writes ca.crt, server.pem and client.pem; returns the directory."""
    ca = CertificateAuthority(directory)
    shutil.copy(ca.cert_file, directory / "ca.crt")
    for name in ("server", "client"):
        issued = ca.issue(name, ("127.0.0.1",))
        (directory / f"{name}.pem").write_text(
            Path(issued.cert_file).read_text() + Path(issued.key_file).read_text()
        )
    return directory


def running_nginx(directory, config, port):
    """Yields an `Nginx` once it listens on `port`. `config` is the content of its `http` block."""
    return _running(Nginx(directory, port), config)


def running_haproxy(directory, config, port):
    """Yields an `HAProxy` once it listens on `port`. `config` follows a `defaults` section with timeouts."""
    return _running(HAProxy(directory, port), config)


class _Proxy:
    def __init__(self, name, directory, port):
        self.program = shutil.which(name, path=os.environ["PATH"] + os.pathsep + "/usr/sbin")
        require(self.program is not None, name, f"install the package {name}")
        self.port = port
        self.address = f"127.0.0.1:{port}"
        self.directory = directory.resolve() / f"{name}-{port}"
        self.directory.mkdir(parents=True, exist_ok=True)
        self.config_file = self.directory / "config"
        self.log_file = self.directory / "log"
        self.process = None

    def log(self):
        return self.log_file.read_text(errors="replace")

    @contextlib.contextmanager
    def paused(self):
        """Keeps the process that serves requests off the CPU, as an overloaded machine does."""
        workers = re.findall(r"start worker process (\d+)", self.log())  # only nginx has them
        pid = int(workers[-1]) if workers else self.process.pid
        os.kill(pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(pid, signal.SIGCONT)

    def is_listening(self):
        assert self.process.poll() is None, self.log()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0


class Nginx(_Proxy):
    def __init__(self, directory, port):
        super().__init__("nginx", directory, port)
        self.command = [self.program, "-e", "stderr", "-p", str(self.directory), "-c", str(self.config_file)]

    def configure(self, config):
        user = "user root;" if os.geteuid() == 0 else ""  # otherwise the worker cannot enter the directory
        paths = " ".join(f"{name}_temp_path {name};" for name in _NGINX_TEMPORARY_PATHS)
        self.config_file.write_text(
            f"daemon off; {user} pid nginx.pid; error_log stderr notice;\n"
            "events { worker_connections 1000; }\n"
            f"http {{ access_log off; {paths}\n{config}\n}}\n"
        )

    def reload(self, config=None):
        """Starts a new worker. The old one sends GOAWAY, and serves its open streams until they end."""
        if config is not None:
            self.configure(config)
        earlier_reloads = self._count_reloads()
        self.process.send_signal(signal.SIGHUP)
        until(lambda: self._count_reloads() > earlier_reloads, self.log)

    def _count_reloads(self):
        return self.log().count("gracefully shutting down")


class HAProxy(_Proxy):
    def __init__(self, directory, port):
        super().__init__("haproxy", directory, port)
        self.command = [self.program, "-db", "-f", str(self.config_file)]

    def configure(self, config):
        self.config_file.write_text(
            "global\nmaxconn 400\n"
            "defaults\ntimeout connect 5s\ntimeout client 10m\ntimeout server 10m\n"
            f"{config}\n"
        )


@contextlib.contextmanager
def _running(proxy, config):
    proxy.configure(config)
    proxy.process = launch(proxy.command, proxy.log_file)
    try:
        until(proxy.is_listening, proxy.log)
        yield proxy
    except BaseException:
        print(proxy.log()[-3000:])
        raise
    finally:
        proxy.process.terminate()  # SIGKILL would leave nginx's workers running
        proxy.process.wait(PATIENCE_SECONDS)
