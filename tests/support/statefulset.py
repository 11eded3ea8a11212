"""A StatefulSet of processes with TLS, and an API server on loopback that knows a few objects."""

import json
import shutil
import ssl
import sys
import threading
from contextlib import closing, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from miniraft.client import Client, EtcdError, prefix
from miniraft.testing.flags import member_flags
from tests.support.certificates import CertificateAuthority
from tests.support.free_ports import free_ports
from tests.support.patience import PATIENCE_SECONDS
from tests.support.pod import address_of
from tests.support.processes import launch
from tests.support.waiting import until, until_count

PATH = "/apis/apps/v1/namespaces/shop/statefulsets/db"


class ApiServer:
    """Answers `status` with `body`, to the token in the directory `account`. `others`: objects by name."""

    def __init__(self, directory):
        ca, self.account = CertificateAuthority(directory / "kubernetes"), directory / "account"
        self.account.mkdir()
        shutil.copy(ca.cert_file, self.account / "ca.crt")
        (self.account / "namespace").write_text("shop")
        self.status, self.body, self._tokens = 200, b"", []
        self.others, self.deleted = {}, []
        self.rotate_token()
        api = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                is_known = self.headers["Authorization"].removeprefix("Bearer ") == api._tokens[-1]
                status, body = api.status, api.body
                if self.path != PATH:
                    other = api.others.get(self.path.rpartition("/")[2])
                    status, body = 200 if other else 404, json.dumps(other).encode()
                self.send_response(status if is_known else 401)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def do_DELETE(self):
                options = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                api.deleted.append(options["preconditions"]["uid"])
                self.do_GET()

            def log_message(self, *_):
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._server.handle_error = lambda *_: None  # callers are killed
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        issued = ca.issue("kubernetes")
        context.load_cert_chain(issued.cert_file, issued.key_file)
        self._server.socket = context.wrap_socket(
            self._server.socket, server_side=True, do_handshake_on_connect=False
        )
        port = str(self._server.server_port)
        self.variables = {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": port}
        threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True).start()

    def rotate_token(self):
        self._tokens.append(f"token-{len(self._tokens)}")
        (self.account / "token").write_text(self._tokens[-1])

    def set_pod(self, name, *, waiting=None, **more_metadata):
        """Adds a pod of the first revision. `waiting`: why its container does not run."""
        metadata = {"uid": f"uid of {name}", "creationTimestamp": "2026-01-01T00:00:00Z"} | more_metadata
        container = {"image": "miniraft:1", "state": {"waiting": {"reason": waiting}} if waiting else {}}
        ready = {"type": "Ready", "status": str(not waiting)}
        self.others[name] = {
            "metadata": metadata | {"labels": {"controller-revision-hash": "first"}},
            "status": {"conditions": [ready], "containerStatuses": [container]},
        }

    def set_size(self, replicas, running=0, revision="first", **metadata):
        spec = {"replicas": replicas, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]}
        found = {
            "metadata": metadata,
            "spec": spec,
            "status": {"replicas": running, "updateRevision": revision},
        }
        self.status, self.body = 200, json.dumps(found).encode()

    def close(self):
        self._server.shutdown()
        self._server.server_close()


class StatefulSet:
    """Plays controller and kubelet. Clients log in as root once `enable_users` was called."""

    def __init__(self, directory):
        self.directory, self.api = directory, ApiServer(directory)
        self.pods = {}  # by ordinal
        self.domain, self.variables = "db.test", {}  # of the pods that start from now on
        self._login, self._log_starts = {}, {}
        self._client_port, self._peer_port, self._probe_port = free_ports(3)
        ca = CertificateAuthority(directory / "pki")
        self.ca_file = ca.cert_file
        hosts = ("*.db.test", "*.old.test", "127.0.0.1", *map(address_of, range(5)))
        self._own = ca.issue("member", hosts, 365)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill(*self.pods)
        self.api.close()

    def data(self, ordinal):
        return self.directory / f"db-{ordinal}" / "data"

    def peer_url(self, ordinal):
        return f"https://db-{ordinal}.{self.domain}:{self._peer_port}"

    def log(self, ordinal):
        return (self.directory / f"db-{ordinal}.log").read_text()

    def logs(self):
        return "".join(f"\n--- db-{ordinal}\n{self.log(ordinal)[-2500:]}" for ordinal in self.pods)

    def start(self, *ordinals):
        for ordinal in ordinals:
            host = address_of(ordinal)
            (self.directory / f"db-{ordinal}.log").touch()
            self._log_starts[ordinal] = len(self.log(ordinal))
            client_url = f"https://{host}:{self._client_port}"
            listen = f"https://{host}:{self._peer_port}"
            own = member_flags(
                f"db-{ordinal}",
                self.data(ordinal),
                client_url,
                self.peer_url(ordinal),
                listen_peer_url=listen,
            )
            flags = {
                "statefulset": "db",
                "service-account-dir": self.api.account,
                "listen-metrics-urls": f"http://{host}:{self._probe_port}",
                "cert-file": self._own.cert_file,
                "key-file": self._own.key_file,
                "peer-cert-file": self._own.cert_file,
                "peer-key-file": self._own.key_file,
                "peer-trusted-ca-file": self.ca_file,
                "bcrypt-cost": 4,
                "log-format": "console",
                "log-level": "debug",  # shows a wait at once
            }
            command = [sys.executable, "-m", "tests.support.pod", *own]
            command += [f"--{flag}={value}" for flag, value in flags.items()]
            variables = self.api.variables | {"MINIRAFT_POD_REVISION": "first", "POD_DOMAIN": self.domain}
            variables |= self.variables
            self.pods[ordinal] = launch(command, self.directory / f"db-{ordinal}.log", **variables)

    def stop(self, *ordinals):
        """Signals all at once, as with `podManagementPolicy: Parallel`."""
        for ordinal in ordinals:
            self.pods[ordinal].terminate()
        for ordinal in ordinals:
            assert self.pods[ordinal].wait(PATIENCE_SECONDS) == 0, self.logs()
            del self.pods[ordinal]

    def kill(self, *ordinals):
        for ordinal in ordinals:
            self.pods[ordinal].kill()
            self.pods.pop(ordinal).wait()

    def lose_volumes(self, *ordinals):
        self.kill(*ordinals)
        for ordinal in ordinals:
            shutil.rmtree(self.data(ordinal))

    def scale(self, replicas):
        self.api.set_size(replicas, len(self.pods))
        self.start(*(ordinal for ordinal in range(replicas) if ordinal not in self.pods))
        self.stop(*(ordinal for ordinal in self.pods if ordinal >= replicas))
        self.api.set_size(replicas, replicas)

    def probe(self, ordinal, path):
        """Returns the HTTP status; 0 if nothing listens."""
        assert self.pods[ordinal].poll() is None, self.logs()
        connection = HTTPConnection(address_of(ordinal), self._probe_port, timeout=PATIENCE_SECONDS)
        with suppress(OSError), closing(connection):
            connection.request("GET", path)
            return connection.getresponse().status
        return 0

    def wait_for_line(self, ordinal, text):
        """Looks only at what the pod has logged since its last start."""
        begin = self._log_starts[ordinal]
        until(lambda: text in self.log(ordinal)[begin:], lambda: f"db-{ordinal} logs {text!r}{self.logs()}")

    def client(self, *ordinals, timeout=PATIENCE_SECONDS):
        endpoints = [f"https://{address_of(ordinal)}:{self._client_port}" for ordinal in ordinals]
        return Client(endpoints, cacert=self.ca_file, timeout=timeout, **self._login)

    def enable_users(self):
        """Has the pods that start from now on turn authentication on."""
        (self.directory / "password").write_text("secret\n")
        self.variables["MINIRAFT_ROOT_PASSWORD_FILE"] = str(self.directory / "password")
        self._login = {"user": "root", "password": "secret"}

    def settle(self):
        """Waits until the pods are ready and are the voters; returns their ids by name."""
        ready = set()

        def count_ready():
            waiting = self.pods.keys() - ready
            ready.update(ordinal for ordinal in waiting if self.probe(ordinal, "/readyz") == 200)
            return len(ready)

        until_count(count_ready, len(self.pods), self.logs)  # new pods join one at a time, in any order
        expected = sorted((f"db-{ordinal}", False) for ordinal in self.pods)
        with self.client(min(self.pods)) as client:

            def members():
                listed = client.cluster.members()
                return sorted((member.name, member.is_learner) for member in listed) == expected and listed

            return {member.name: member.id for member in until(members, self.logs)}


class Writer:
    """Puts new keys through any pod that answers, and remembers those that were acknowledged."""

    def __init__(self, pods):
        self.acknowledged = set()
        self._pods, self._stop = pods, threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._stop.set()
        self._thread.join(PATIENCE_SECONDS)

    def _run(self):
        with self._pods.client(*range(5), timeout=3) as client:
            number = 0
            while not self._stop.wait(0.03):
                number += 1
                with suppress(EtcdError):
                    client.put(f"key/{number}", "value")
                    self.acknowledged.add(b"key/%d" % number)

    def check(self):
        """Waits for one more write, and reads all from each pod."""
        count = len(self.acknowledged)
        until(lambda: len(self.acknowledged) > count, self._pods.logs)
        expected = self.acknowledged.copy()
        for ordinal in self._pods.pods:
            with self._pods.client(ordinal) as client:
                assert expected <= {pair.key for pair in client.get_range(prefix("key/"))}
            assert "Traceback" not in self._pods.log(ordinal)
