"""Traefik, which reads its routes from the cluster under test through Go's client."""

import urllib.error
import urllib.request
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

from tests.support.foreign_programs import running
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS

_CONTENT = b"from the backend"


class _Backend(BaseHTTPRequestHandler):
    """The server that Traefik routes requests to."""

    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(_CONTENT)

    def log_message(self, *_):
        pass


class Traefik:
    """A Traefik with one route, which leads the requests for one host to a backend."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._port = free_port()

    def route(self, host, names=()):
        """Stores the route's host, through the named members."""
        self._cluster.ask("put", "traefik/http/routers/r/rule", f"Host(`{host}`)", names=names)

    def is_routed(self, host):
        request = urllib.request.Request(f"http://127.0.0.1:{self._port}/", headers={"Host": host})
        try:
            with urllib.request.urlopen(request, timeout=PATIENCE_SECONDS) as answer:
                return answer.read() == _CONTENT
        except urllib.error.HTTPError as error:
            error.close()
        except OSError:
            pass  # it has not started yet
        return False

    @contextmanager
    def running(self, directory, certificate, *flags):
        """Runs Traefik and the backend. `certificate` is the one that Traefik shows to the members."""
        cluster = self._cluster
        flags = [
            *(f"--providers.etcd.endpoints=127.0.0.1:{port}" for port in cluster.client_ports.values()),
            "--providers.etcd=true",
            f"--entrypoints.web.address=127.0.0.1:{self._port}",
            f"--providers.etcd.tls.ca={cluster.ca}",
            f"--providers.etcd.tls.cert={certificate.cert_file}",
            f"--providers.etcd.tls.key={certificate.key_file}",
            *flags,
        ]
        with ThreadingHTTPServer(("127.0.0.1", 0), _Backend) as backend:
            url = f"http://127.0.0.1:{backend.server_port}"
            cluster.ask("put", "traefik/http/routers/r/service", "s")
            cluster.ask("put", "traefik/http/services/s/loadBalancer/servers/0/url", url)
            thread = Thread(target=backend.serve_forever)
            thread.start()
            try:
                with running(directory, "traefik", *flags):
                    yield
            finally:
                backend.shutdown()
                thread.join()
