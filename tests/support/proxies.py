"""Runs nginx or HAProxy on loopback. A test that uses them needs the marker `programs`.

with running_nginx(tmp_path, nginx_balancer(port, members), port) as nginx:
    Client(nginx.address).get("key")
    nginx.reload()
"""

import contextlib
import os
import shutil
import signal
import socket

from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import launch
from tests.support.requirements import require
from tests.support.waiting import until

_NGINX_TEMPORARY_PATHS = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")


def nginx_balancer(port, members):
    """Returns a configuration that spreads plaintext gRPC calls over the `HOST:PORT` addresses."""
    servers = " ".join(f"server {member};" for member in members)
    return f"""
        upstream members_{port} {{ {servers} }}
        server {{
            listen 127.0.0.1:{port} http2;
            client_max_body_size 0;
            location / {{ grpc_pass grpc://members_{port}; }}
        }}
    """


def haproxy_balancer(port, members):
    """Like `nginx_balancer`, for HAProxy in HTTP mode."""
    lines = [f"listen members_{port}", "mode http", f"bind 127.0.0.1:{port} proto h2"]
    lines += [f"server member{number} {member} proto h2" for number, member in enumerate(members)]
    return "\n".join(lines)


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
