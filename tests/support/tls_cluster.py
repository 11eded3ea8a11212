"""Members as processes with mutual TLS, started as "Kubernetes the hard way" starts etcd."""

import contextlib
import json
import os
import signal
import subprocess
import sys

from tests.support.certificates import CertificateAuthority
from tests.support.etcdctl import run_ours
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import MINIRAFT, launch
from tests.support.real_etcd import real_binary
from tests.support.waiting import until

NAMES = ("n1", "n2", "n3")
PROGRAMS = {
    "etcdctl-3.5": lambda: [str(real_binary("etcdctl"))],
    "etcdctl-3.4": lambda: [str(real_binary("etcdctl", old=True))],
    "etcdctl-py": lambda: [sys.executable, "-m", "etcdctl_py"],
}


class TlsCluster:
    """Members as processes; the flags mix `--flag value` and `--flag=value` as the unit file does."""

    def __init__(self, directory, names=NAMES, member_flags=()):
        self.directory = directory
        self.names = names
        self.member_flags = member_flags
        self.client_ports = {name: free_port() for name in self.names}
        self.peer_ports = {name: free_port() for name in self.names}
        ca = CertificateAuthority(directory / "pki")
        self.ca = ca.cert_file
        self.server = ca.issue("kubernetes")
        self.client = ca.issue("admin")
        self.processes = {}

    def __enter__(self):
        try:
            self.start()
            for name in self.names:
                self.wait_serving(name)
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_):
        self.close()

    def command(self, name):
        client = f"https://127.0.0.1:{self.client_ports[name]}"
        peer = f"https://127.0.0.1:{self.peer_ports[name]}"
        cluster = ",".join(f"{other}=https://127.0.0.1:{port}" for other, port in self.peer_ports.items())
        return [
            *MINIRAFT,
            *("--name", name),
            f"--cert-file={self.server.cert_file}",
            f"--key-file={self.server.key_file}",
            f"--peer-cert-file={self.server.cert_file}",
            f"--peer-key-file={self.server.key_file}",
            f"--trusted-ca-file={self.ca}",
            f"--peer-trusted-ca-file={self.ca}",
            "--peer-client-cert-auth",
            "--client-cert-auth",
            *("--initial-advertise-peer-urls", peer),
            *("--listen-peer-urls", peer),
            *("--listen-client-urls", client),
            *("--advertise-client-urls", client),
            *("--initial-cluster-token", "etcd-cluster-0"),
            *("--initial-cluster", cluster),
            *("--initial-cluster-state", "new"),
            f"--data-dir={self.directory / name}",
            *self.member_flags,
        ]

    def start(self, *names, flags=()):
        for name in names or self.names:
            self.processes[name] = launch([*self.command(name), *flags], self.directory / f"{name}.log")

    def kill(self, *names):
        for name in names:
            self.processes[name].send_signal(signal.SIGKILL)
        for name in names:
            self.processes.pop(name).wait()

    def log(self, name):
        return (self.directory / f"{name}.log").read_text(errors="replace")

    def close(self):
        for process in self.processes.values():
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            process.wait()

    def flags(self, *names):
        endpoints = ",".join(f"https://127.0.0.1:{self.client_ports[name]}" for name in names or self.names)
        return [
            f"--endpoints={endpoints}",
            f"--cacert={self.ca}",
            f"--cert={self.client.cert_file}",
            f"--key={self.client.key_file}",
        ]

    def run(self, program, *words, names=(), stdin=None, check=True):
        """Runs one command of an etcdctl; returns what it printed."""
        environment = {key: value for key, value in os.environ.items() if not key.startswith("ETCD")}
        environment["ETCDCTL_API"] = "3"
        result = subprocess.run(
            [*program, *self.flags(*names), *words],
            capture_output=True,
            text=True,
            input=stdin,
            timeout=PATIENCE_SECONDS,
            env=environment,
        )
        if check:
            logs = "\n".join(self.log(name)[-800:] for name in self.names)
            assert result.returncode == 0, f"{words}: {result.stdout}{result.stderr}\n{logs}"
        return result.stdout if check else result

    def ask(self, *words, names=()):
        """Runs etcdctl-py in this process, where the command is not what is tested; returns its output."""
        outcome = run_ours(*self.flags(*names), *words)
        assert outcome.code == 0, f"{words}: {outcome.error_text}"
        return outcome.out.decode()

    def leader(self, names=()):
        """Returns the leader's name according to `endpoint status`, or None."""
        for name in names or self.names:
            outcome = run_ours(*self.flags(name), "endpoint", "status", "-w", "json")
            if outcome.code == 0:
                status = json.loads(outcome.out)[0]["Status"]
                if status.get("leader") and status["leader"] == status["header"]["member_id"]:
                    return name
        return None

    def wait_serving(self, name):
        """Waits until the member answers a linearizable read."""
        until(lambda: run_ours(*self.flags(name), "get", "a").code == 0, lambda: self.log(name))

    def wait_logged(self, name, text):
        """Waits until a member has logged a text."""
        until(lambda: text in self.log(name), lambda: f"{text!r} is not in {self.log(name)[-2000:]}")

    def wait_leader(self, names=()):
        return until(
            lambda: self.leader(names), lambda: "\n".join(self.log(name)[-2000:] for name in self.names)
        )
