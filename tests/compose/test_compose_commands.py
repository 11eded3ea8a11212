"""The commands that docker-compose.yml runs, without Docker."""

import asyncio
import fcntl
import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml

from miniraft.certs.directory import CertificateDirectory
from miniraft.certs.make import Member, Request, make
from miniraft.client.transport import sockets
from miniraft.compose import health, size
from miniraft.compose.certificates import issue
from miniraft.learn.lab.programs import TESTED_VERSION
from miniraft.server.start.run import RunningServer
from miniraft.testing import Etcd
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.servers import single_config
from tests.support.waiting import eventually

THREE = {"n1", "n2", "n3"}


def files_in(directory):
    return {file.name: file.read_bytes() for file in directory.iterdir()}


def test_the_keys_of_the_cas_move_out_of_an_existing_volume(tmp_path):
    certs, keys = tmp_path / "certs", tmp_path / "keys"
    make(CertificateDirectory(certs), Request((Member("n1", ()),)))
    before = files_in(certs)
    issue(certs, keys)
    issue(certs, keys, clients=("alice",))
    assert files_in(keys) == {name: before.pop(name) for name in ("ca.key", "peer-ca.key")}
    assert before.items() < files_in(certs).items()
    assert (certs / "client-alice.crt").exists()
    assert not list(certs.glob("*ca.key"))


def test_either_volume_can_be_deleted(tmp_path):
    certs, keys = tmp_path / "certs", tmp_path / "keys"
    issue(certs, keys)
    old_keys = files_in(keys)
    shutil.rmtree(certs)
    issue(certs, keys)
    assert not old_keys.items() & files_in(keys).items()
    issued = files_in(certs)
    shutil.rmtree(keys)
    issue(certs, keys)
    assert files_in(certs) == issued


def test_only_a_member_that_does_not_run_is_retired(tmp_path):
    for name in ("n4", "n5"):
        (tmp_path / name).write_text(f"https://{name}:2380")
    with (tmp_path / "n4").open() as running:
        fcntl.flock(running, fcntl.LOCK_SH)
        size.retire(tmp_path, "n4")
        size.retire(tmp_path, "n5")
    assert size.retired_names(tmp_path) == {"n5"}


@pytest.mark.parametrize(
    ("lists", "reason"),
    [
        ([THREE, THREE, None], ""),
        ([THREE, THREE, THREE | {"n4"}], "the leader has not removed n4 yet"),
        ([THREE, None, None], "only 1 of 3 members answered"),
    ],
)
def test_the_size_is_confirmed_by_a_majority(lists, reason):
    assert size.reason_to_wait({"n4", "n5"}, lists) == reason


@pytest.mark.parametrize(
    ("requested", "listed", "is_changing"),
    [
        (3, THREE, False),
        (3, {"n1"}, False),
        (3, THREE | {"n4"}, True),
        (4, THREE, True),
        (4, THREE | {"n4"}, False),
        (4, THREE | {"n4", "n5"}, True),
        (5, THREE | {"n4"}, True),
        (5, THREE | {"n4", "n5"}, False),
    ],
)
def test_only_the_optional_members_make_a_change_of_the_size(requested, listed, is_changing):
    endpoints = [f"https://n{number}:2379" for number in range(1, requested + 1)]
    assert size.is_changing(endpoints, listed) == is_changing


@pytest.mark.real_time
def test_a_member_that_is_down_has_no_list():
    assert size.read_member_lists([f"http://127.0.0.1:{free_port()}"]) == [None]


@pytest.mark.real_time
def test_the_size_check_does_not_wait_for_a_member_that_was_only_added():
    with Etcd("--name=n1") as etcd:
        etcd.client.cluster.add(["unix://n4:2380"], learner=True)
        assert size.read_member_lists([etcd.url]) == [{"n1"}]


@pytest.mark.slow
def test_the_size_check_heals_a_member_that_has_had_no_leader_since_its_start(tmp_path, monkeypatch):
    monkeypatch.setattr(size, "TIMEOUT_SECONDS", 5)  # such a member never gives its list
    own, absent = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    flags = {"listen_peer_urls": (own,), "initial_advertise_peer_urls": (own,), "allow_partitions": True}
    config = single_config(tmp_path, name="n1", initial_cluster=f"n1={own},n2={absent}", **flags)

    async def scenario():
        server = RunningServer(config)
        await server.prepare()
        try:
            server.node.service.cut([2])
            assert server.node.service.cut_off
            assert await asyncio.to_thread(size.read_member_lists, server.client_urls) == [None]
            await eventually(lambda: not server.node.service.cut_off, "the links are restored")
        finally:
            await server.stop()

    asyncio.run(scenario())


def test_docker_waits_longer_for_the_size_check_than_that_waits_for_five_members():
    services = yaml.safe_load((Path(__file__).parents[2] / "docker-compose.yml").read_text())["services"]
    minutes = int(services["view"]["healthcheck"]["timeout"].removesuffix("m"))
    assert 60 * minutes > 5 * size.TIMEOUT_SECONDS


def test_only_the_view_makes_compose_run_the_service_certs():
    services = yaml.safe_load((Path(__file__).parents[2] / "docker-compose.yml").read_text())["services"]
    dependencies = {
        name: service["depends_on"] for name, service in services.items() if "depends_on" in service
    }
    assert dependencies == {"view": {"certs": {"condition": "service_completed_successfully"}}}


@pytest.mark.real_time
@pytest.mark.executes_tmp_path
def test_a_member_starts_once_it_has_all_its_certificates(tmp_path):
    n1 = yaml.safe_load((Path(__file__).parents[2] / "docker-compose.yml").read_text())["services"]["n1"]
    command = [word.replace("$$", "$") for word in n1["command"]]
    files = {name: Path(file).name for name, file in n1["environment"].items() if name.endswith("_FILE")}
    program = tmp_path / "miniraft"
    program.write_text("#!/bin/sh\necho started\n")
    program.chmod(0o755)
    environment = files | {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    for file in files.values():
        (tmp_path / file).touch()
    for file in files.values():
        (tmp_path / file).unlink()
        with subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE) as member:
            first_line = member.stdout.readline()
            (tmp_path / file).touch()
            assert first_line.startswith(b"waiting for the certificates"), file
            assert member.stdout.read() == b"started\n"
    assert subprocess.check_output(command, cwd=tmp_path, env=environment) == b"started\n"


@pytest.mark.parametrize("name", ["drills", "kubernetes-drills"])
def test_a_shell_for_drills_has_no_way_to_the_cluster(name):
    services = yaml.safe_load((Path(__file__).parents[2] / "docker-compose.yml").read_text())["services"]
    assert services[name]["network_mode"] == "none"
    assert not {"volumes", "depends_on"} & services[name].keys()


def test_kubernetes_is_in_an_image_of_its_own_which_up_does_not_build():
    services = yaml.safe_load((Path(__file__).parents[2] / "docker-compose.yml").read_text())["services"]
    shell = services.pop("kubernetes-drills")
    assert shell["build"]["args"] == {
        "KUBERNETES_VERSION": TESTED_VERSION,
        "KUBERNETES_RELEASES": "${KUBERNETES_RELEASES:-https://dl.k8s.io/release}",
    }
    assert shell["profiles"] == ["kubernetes-drills"]
    assert shell["image"] not in {service["image"] for service in services.values()}
    assert {service.get("build", ".") for service in services.values()} == {"."}


@pytest.mark.real_time
def test_a_slow_member_gets_a_minute_to_accept_the_connection(monkeypatch):
    limits = set()

    def refuse(_endpoint, _wait_seconds, limit_seconds):
        limits.add(limit_seconds)
        raise ConnectionRefusedError

    monkeypatch.setattr(sockets, "_open_socket", refuse)
    size.read_member_lists([f"http://127.0.0.1:{free_port()}"])
    assert min(limits) >= 60


@pytest.mark.real_time
def test_a_member_needs_a_leader_only_until_it_is_first_healthy(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def check(name, *statuses):
        command = [sys.executable, "-IS", health.__file__, name]
        pages = []
        with subprocess.Popen(command, env={"MINIRAFT_HEALTH_SOCKET": "health"}) as probe:
            for status in statuses:
                with server.accept()[0] as peer:
                    pages.append(peer.recv(4096).split()[1])
                    peer.sendall(b"HTTP/1.1 %b\r\n\r\n" % status)
        return pages, probe.returncode

    unavailable = b"503 Service Unavailable"
    with socket.create_server("health", family=socket.AF_UNIX) as server:
        server.settimeout(PATIENCE_SECONDS)
        assert check("member", unavailable, b"200 OK") == ([b"/readyz", b"/readyz"], 0)
        assert check("member", b"200 OK") == ([b"/livez"], 0)
        assert check("member", unavailable) == ([b"/livez"], 1)
        assert check("ready", b"200 OK") == ([b"/readyz"], 0)
        assert check("ready", unavailable) == ([b"/readyz"], 1)


@pytest.mark.parametrize(("is_listening", "output"), [(True, "not ready"), (False, "no answer: refused")])
def test_the_check_of_a_member_that_never_gets_ready_fails(tmp_path, monkeypatch, is_listening, output):
    pauses = []

    def ask(_socket_path, page):
        assert page == b"/readyz"
        if not is_listening:
            raise ConnectionRefusedError(0, "refused")
        return False

    monkeypatch.setattr(health, "_ask_member", ask)
    monkeypatch.setattr(health, "time", SimpleNamespace(monotonic=lambda: sum(pauses), sleep=pauses.append))
    monkeypatch.setenv("MINIRAFT_HEALTH_SOCKET", str(tmp_path / "health"))
    monkeypatch.setattr(sys, "argv", ["miniraft-health", "member"])
    with pytest.raises(SystemExit, match=output):
        health.main()
    assert sum(pauses) == pytest.approx(10, abs=0.2)
    assert not (tmp_path / "health.started").exists()
