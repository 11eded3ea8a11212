"""Runs miniraft with the command lines of etcd's unit and static pod, on addresses and files of its own."""

import contextlib
import functools
import re
import shlex
import shutil
import socket
import sys
import urllib.request
from pathlib import Path

import pytest
import yaml

from miniraft.client import Client
from miniraft.common.version import SERVER_VERSION
from tests.documentation.clones import ROOT
from tests.documentation.pages import blocks
from tests.support.certificates import CertificateAuthority
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import launch
from tests.support.real_etcd import real_binary
from tests.support.waiting import until

PAGE = (ROOT / "docs/operating/from-etcd.md").read_text()
BEFORE = Path(__file__).with_name("before_migration")
PROGRAMS = Path(sys.executable).parent


class Machines:
    """Stands in for the machines of the page: a folder for each, and a port for each address."""

    def __init__(self, directory):
        self.directory = directory
        self.ca = CertificateAuthority(directory / "ca")
        self.processes = []
        self._port = functools.cache(lambda _machine, _port: free_port())

    def address(self, name, host, port):
        return f"127.0.0.1:{self._port(name if host == '127.0.0.1' else host, int(port))}"

    def start(self, name, program, arguments, **variables):
        def move(word):
            word = re.sub(r"([\d.]{7,}):(\d+)", lambda found: self.address(name, *found.groups()), word)
            return re.sub(r"/(?:etc|var)/.*", lambda found: self._file(name, found[0]), word)

        self.processes.append(
            launch([program, *map(move, arguments)], self.directory / f"{name}.log", **variables)
        )

    def _file(self, name, path):
        """Returns the place of a file, and creates it if it is a certificate or key."""
        file = self.directory / name / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        if file.name == "ca.crt":
            shutil.copy(self.ca.cert_file, file)
        elif file.suffix and not file.exists():
            issued = self.ca.issue(name, valid_days=365)
            shutil.copy(issued.cert_file, file.with_suffix(".crt"))
            shutil.copy(issued.key_file, file.with_suffix(".key"))
        return str(file)

    def client(self, name):
        issued = self.ca.issue("client")
        url = f"https://{self.address(name, '127.0.0.1', 2379)}"
        files = {"cacert": self.ca.cert_file, "cert": issued.cert_file, "key": issued.key_file}
        return Client(url, timeout=PATIENCE_SECONDS, **files)

    def stop(self):
        """Stops the members one after the other, as systemd and the kubelet do; returns the exit codes."""
        codes = []
        while self.processes:
            self.processes[-1].terminate()
            codes.append(self.processes[-1].wait(PATIENCE_SECONDS))
            self.processes.pop()
        return codes

    def kill(self):
        while self.processes:
            process = self.processes.pop()
            process.kill()
            process.wait()

    def logs(self):
        return "".join(log.read_text()[-2000:] for log in self.directory.glob("*.log"))


@pytest.fixture
def machines(tmp_path):
    machines = Machines(tmp_path)
    yield machines
    machines.kill()
    print(machines.logs())


def start_units(machines, directory, program=None):
    """Starts the unit on three machines, and waits until each has told systemd that it is ready."""
    unit = (BEFORE / "etcd.service").read_text().replace("\\\n", " ")
    _, *arguments = shlex.split(re.search(r"^ExecStart=(.*)$", unit, re.MULTILINE)[1])
    (changed_lines,) = (block.text for block in blocks(PAGE) if block.kind == "ini")
    written = re.search(r"^ExecStart=(\S+) …$", changed_lines, re.MULTILINE)[1]
    path = str(directory / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(path)
        systemd.settimeout(2 * PATIENCE_SECONDS)
        for n in "123":
            own = [
                word if "n2=" in word else word.replace("10.0.0.1", f"10.0.0.{n}").replace("n1", f"n{n}")
                for word in arguments
            ]
            machines.start(f"n{n}", program or PROGRAMS / Path(written).name, own, NOTIFY_SOCKET=path)
        for _ in "123":
            while systemd.recv(4096) != b"READY=1":
                pass


@pytest.mark.slow
def test_the_unit_forms_a_cluster(machines, tmp_path_factory):
    start_units(machines, tmp_path_factory.mktemp("run"))
    with machines.client("n1") as first, machines.client("n3") as third:
        first.put("greeting", "hello")
        assert third.get("greeting").value == b"hello"
    assert machines.stop() == [0, 0, 0]


@pytest.mark.programs
def test_the_unit_continues_where_etcd_stopped(machines, tmp_path_factory):
    start_units(machines, tmp_path_factory.mktemp("run"), real_binary("etcd"))
    with machines.client("n1") as client:
        client.put("greeting", "hello")
    machines.kill()
    start_units(machines, tmp_path_factory.mktemp("run"))
    with machines.client("n2") as client:
        assert client.get("greeting").value == b"hello"


@pytest.mark.real_time
def test_the_pod_answers_its_probes_and_serves(machines):
    (container,) = yaml.safe_load((BEFORE / "etcd.yaml").read_text())["spec"]["containers"]
    program, *arguments = container["command"]
    links = {
        name: target for target, name in re.findall(r"ln -s (\S+) (\S+)", (ROOT / "Dockerfile").read_text())
    }
    machines.start("cp1", PROGRAMS / links[program], arguments)
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}

    def passes(probe):
        url = f"http://{machines.address('cp1', probe['host'], ports[probe['port']])}{probe['path']}"
        with contextlib.suppress(OSError), urllib.request.urlopen(url, timeout=PATIENCE_SECONDS) as response:
            return response.status == 200

    for probe in ("startupProbe", "readinessProbe", "livenessProbe"):
        until(functools.partial(passes, container[probe]["httpGet"]), machines.logs)
    with machines.client("cp1") as client:
        client.put("greeting", "hello")
        assert client.get("greeting").value == b"hello"
    assert machines.stop() == [0]


def test_the_manual_names_the_version_that_members_report():
    differences = (ROOT / "docs/reference/differences.md").read_text()
    assert f"version {SERVER_VERSION}" in differences
