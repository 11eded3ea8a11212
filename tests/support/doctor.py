"""Clusters of etcd or miniraft that a test can harm, examine with `doctor`, and fix as it says."""

import contextlib
import datetime as dt
import functools
import json
import queue
import re
import shlex
import shutil
import socket
import subprocess
import sys
import threading
import time

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from miniraft.cli.invocation import TOOLS
from miniraft.client import Client, EtcdError
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.storage.store import Bucket
from miniraft.testing.flags import member_flags
from tests.support.etcdctl import run_ours
from tests.support.free_ports import free_ports
from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import MINIRAFT, launch
from tests.support.waiting import until

NO_SYNC = "--unsafe-no-fsync"  # so that this machine's disk has no say
_reported = []  # the names of the findings in each report of the running test


def follows(*names):
    """Marks a test that follows the advice of these findings. It must see each, and end without it."""

    def decorate(test):
        @functools.wraps(test)
        def checked(*arguments, **fixtures):
            _reported.clear()
            test(*arguments, **fixtures)
            assert set(names) <= set().union(*_reported), "a finding was never reported"
            assert not set(names) & _reported[-1], "the last report still has a finding"

        checked.follows = names
        return checked

    return decorate


class Link:
    """Forwards connections to a port on loopback, as a network that can be slow or hold traffic back."""

    def __init__(self, port, target_port):
        self.delay_seconds = 0
        self.holds = lambda _first_bytes: False
        self.breaks = lambda _first_bytes: False
        self._target = ("127.0.0.1", target_port)
        self._port = port
        self.open()

    def open(self):
        self._sockets = [socket.create_server(("127.0.0.1", self._port))]
        self._is_closed = False
        _in_thread(self._accept)

    def close(self):
        self._is_closed = True
        for connection in self._sockets:
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
            connection.close()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                near, _ = self._sockets[0].accept()
                try:
                    far = socket.create_connection(self._target)
                except OSError:
                    near.close()
                    continue
                self._sockets += [near, far]
                first = []
                for source, sink in ((near, far), (far, near)):
                    pieces = queue.SimpleQueue()
                    _in_thread(self._read, source, pieces, first)
                    _in_thread(self._write, sink, pieces, first)

    def _read(self, source, pieces, first):
        with contextlib.suppress(OSError):
            while piece := source.recv(65536):
                first[:] = first or [piece]
                pieces.put((time.monotonic() + self.delay_seconds, piece))
        pieces.put(None)

    def _write(self, sink, pieces, first):
        with contextlib.suppress(OSError):
            for due, piece in iter(pieces.get, None):
                time.sleep(max(due - time.monotonic(), 0))
                while self.holds(first[0]) and not self._is_closed:
                    time.sleep(0.05)
                if self.breaks(first[0]):
                    break
                sink.sendall(piece)
            sink.shutdown(socket.SHUT_RDWR)


def _in_thread(work, *arguments):
    threading.Thread(target=work, args=arguments, daemon=True).start()


class Member:
    """One member. A test may change its program and flags between two starts."""

    def __init__(self, directory, name, program, flags, certificates, has_link):
        self.name, self.program, self.flags = name, program, list(flags)
        self.data, self.log_file = directory / name, directory / f"{name}.log"
        client_port, peer_port, link_port, self.spare_port = free_ports(4)
        scheme = "https" if certificates else "http"
        self.url = f"{scheme}://127.0.0.1:{client_port}"
        self.peer_url = f"{scheme}://127.0.0.1:{link_port if has_link else peer_port}"
        self.link = Link(link_port, peer_port) if has_link else None
        self.process = None
        listen = f"{scheme}://127.0.0.1:{peer_port}"
        self._own_flags = member_flags(name, self.data, self.url, self.peer_url, listen_peer_url=listen)
        for start, role, ca in (("", "server", "ca"), ("peer-", "peer", "peer-ca")) * bool(certificates):
            self._own_flags += [
                f"--{start}cert-file={certificates}/{name}-{role}.crt",
                f"--{start}key-file={certificates}/{name}-{role}.key",
                f"--{start}trusted-ca-file={certificates}/{ca}.crt",
                f"--{start}client-cert-auth",
            ]

    def start(self):
        self.process = launch([*self.program, *self._own_flags, *self.flags], self.log_file)

    def kill(self):
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None


class FaultyCluster:
    """A cluster. `flags` are for every member; `certificates` is a directory filled by miniraft-certs."""

    def __init__(self, directory, program, count, *flags, certificates=None, links=False, syncs=False):
        self._member = lambda name: Member(
            directory, name, program, (*flags, *[NO_SYNC] * (not syncs)), certificates, links
        )
        self.members = [self._member(f"n{number + 1}") for number in range(count)]
        listed = ",".join(f"{member.name}={member.peer_url}" for member in self.members)
        for joining in self.members:
            joining.flags.append(f"--initial-cluster={listed}")
        names = {"cacert": "ca.crt", "cert": "client.crt", "key": "client.key"} if certificates else {}
        files = {flag: certificates / name for flag, name in names.items()}
        self.flags = [f"--{flag}={path}" for flag, path in files.items()]
        self.environment = {}
        self._connect = lambda: Client(
            [member.url for member in self.members], timeout=PATIENCE_SECONDS, **files
        )
        self.client = self._connect()

    def __enter__(self):
        try:
            for member in self.members:
                member.start()
            self.wait_serving()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.client.close()
        for member in self.members:
            member.kill()
            if member.link:
                member.link.close()

    def wait_serving(self, *members):
        for member in members or self.members:
            until(
                lambda waiting=member: self._serves(waiting),
                lambda waiting=member: waiting.log_file.read_text()[-2000:],
            )

    def _serves(self, member):
        with contextlib.suppress(EtcdError):
            return self.client.at(member.url).within(2).get_range("a") is not None
        return False

    def status(self, member):
        return self.client.at(member.url).maintenance.status()

    def by_role(self):
        """Returns the members, the leader first."""
        self.wait_serving()
        ids = {member: self.status(member).member_id for member in self.members}
        leader_id = until(lambda: self.status(self.members[0]).leader, "a leader")
        return sorted(self.members, key=lambda member: ids[member] != leader_id)

    def restart(self, *members):
        for member in members:
            member.kill()
            member.start()
            self.wait_serving(member)

    def stop(self, member):
        """Stops a member with SIGTERM. etcd would wait for seconds while a client has a connection."""
        self.client.close()
        self.client = self._connect()
        member.process.terminate()
        member.process.wait(PATIENCE_SECONDS)

    def new_member(self, name):
        self.members.append(self._member(name))
        return self.members[-1]

    def join(self, member, printed):
        """Starts a member empty, with the settings that `member add` has printed."""
        member.kill()
        shutil.rmtree(member.data, ignore_errors=True)
        for name, value in re.findall(r'^ETCD_(\w+)="(.*)"$', printed, re.MULTILINE):
            member.flags.append(f"--{name.lower().replace('_', '-')}={value}")
        member.start()

    def run(self, *words, at=None):
        """Runs etcdctl-py with the URLs `at`, or with those of all members."""
        urls = ",".join(at or [member.url for member in self.members])
        return run_ours(f"--endpoints={urls}", *self.flags, *words, environment=self.environment)

    def examine(self, *flags, at=None, timeout_seconds=PATIENCE_SECONDS):
        """Returns the report, with its findings by name."""
        timeouts = (f"--command-timeout={timeout_seconds}s", f"--dial-timeout={timeout_seconds}s")
        outcome = self.run("doctor", "-w=json", "--sample=0s", *timeouts, *flags, at=at)
        assert outcome.out, outcome.error_text
        report = json.loads(outcome.out)
        assert report["needs_action"] == any(finding["needs_action"] for finding in report["findings"])
        assert outcome.code == (1 if report["needs_action"] else 3 if report["cannot_tell"] else 0)
        _reported.append({finding["name"] for finding in report["findings"]})
        report["lost"] = next(
            (finding for finding in report["findings"] if "member remove" in str(finding)), None
        )
        if not any(flag.startswith("--lost") for flag in flags):
            assert not re.search("member remove|snapshot restore|once with --force| away", str(report))
        return report | {"findings": {finding["name"]: finding for finding in report["findings"]}}

    def wait_for(self, *names, flags=(), at=None, patience_seconds=PATIENCE_SECONDS):
        """Waits until the cluster is in the state that has exactly these findings, and returns them."""
        reports = []

        def has_them():
            reports.append(self.examine(*flags, at=at, timeout_seconds=1))
            return set(reports[-1]["findings"]) == set(names)

        until(has_them, lambda: json.dumps(reports[-1], indent=1), patience_seconds)
        return reports[-1]["findings"]

    def follow(self, finding):
        """Runs the commands of a finding, and returns what the last one printed."""
        assert finding["commands"]
        return [self.run_line(line) for line in finding["commands"]][-1]

    def give_up(self, finding):
        """Runs the command for a member whose data is lost. Returns the finding with its replacement."""
        (line,) = finding["commands"]
        _, command, endpoints, lost = (word for word in shlex.split(line) if word not in self.flags)
        assert command == "doctor"
        return self.examine(lost, at=endpoints.partition("=")[2].split(","), timeout_seconds=5)["lost"]

    def run_line(self, line):
        program, *words = shlex.split(line)
        if (program, words[0]) == ("miniraft", "certs"):
            return make_certificates(*words[1:])
        assert program == ("miniraft" if words[0] in TOOLS else "etcdctl-py")
        outcomes = []

        def is_accepted():  # members must have been connected for five seconds before their list changes
            outcomes.append(run_ours(*words, environment=self.environment))
            return "unhealthy cluster" not in outcomes[-1].error_text

        until(is_accepted, line)
        assert outcomes[-1].code == 0, f"{line}: {outcomes[-1].error_text}"
        return outcomes[-1].out.decode()


def make_certificates(*words):
    """Runs miniraft-certs."""
    command = [sys.executable, "-m", "miniraft.certs", *words]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
    assert done.returncode == 0, done.stderr
    return done.stdout


def assert_clean(patient, *flags, at=None):
    report = patient.examine(*flags, at=at)
    assert (report["findings"], report["unchecked"]) == ({}, [])


def assert_recovers(patient):
    patient.wait_for()
    assert_clean(patient)


def force_new_cluster_out_of_sight(patient):
    """Makes n1 a cluster of its own, at an address where the others do not find it."""
    patient.client.put("old", "1")
    patient.wait_serving()
    for member in patient.members:
        member.kill()
    forced = patient.members[0]
    forced.flags += ["--force-new-cluster", f"--listen-peer-urls=http://127.0.0.1:{forced.spare_port}"]
    forced.start()
    patient.wait_serving(forced)  # it would refuse the flag beside the others
    for member in patient.members[1:]:
        member.start()
    patient.wait_serving()
    return forced


def change_stored_value(member, old, new):
    path = member.data / "member" / "snap" / "db"
    if member.program != MINIRAFT:  # etcd's file has no checksums
        assert old in path.read_bytes()
        path.write_bytes(path.read_bytes().replace(old, new))
        return
    member.flags.append("--feature-gates=InitialCorruptCheck=false")  # or it would repair itself at its start
    with contextlib.closing(LmdbStore(path)) as store:
        ((key, value),) = [(key, value) for key, value in store.scan(Bucket.KEY) if old in value]
        store.put(Bucket.KEY, key, bytes(value).replace(old, new))
        store.commit_now()


def issue_again(directory, name, ca, *, days_left=300, host=None, usages=None):
    """Signs a certificate of a year again, with another end, host or usages."""
    old = x509.load_pem_x509_certificate((directory / f"{name}.crt").read_bytes())
    key = serialization.load_pem_private_key((directory / f"{ca}.key").read_bytes(), None)
    end = dt.datetime.now(dt.UTC) + dt.timedelta(days=days_left)
    builder = x509.CertificateBuilder(
        old.issuer, old.subject, old.public_key(), x509.random_serial_number(), end - dt.timedelta(365), end
    )
    for extension in old.extensions:
        value = extension.value
        if host and isinstance(value, x509.SubjectAlternativeName):
            value = x509.SubjectAlternativeName([x509.DNSName(host)])
        if usages and isinstance(value, x509.ExtendedKeyUsage):
            value = x509.ExtendedKeyUsage(usages)
        builder = builder.add_extension(value, extension.critical)
    new = directory / "new"
    new.write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
    new.replace(directory / f"{name}.crt")
