"""An extension of `miniraft cluster`, from its option to its shutdown, with stub members."""

import asyncio
import socket

import aiohttp
import click
import pytest
from click.testing import CliRunner

from miniraft.learn.cluster.command import command, extended
from miniraft.learn.cluster.control import ask, control_server
from miniraft.learn.cluster.extension import Extension, Running
from miniraft.learn.cluster.page import served_page
from miniraft.learn.cluster.run import Options, prepare
from miniraft.learn.cluster.supervisor import Supervisor
from miniraft.learn.lab.extension import Kubernetes
from miniraft.local.cluster import LocalCluster
from miniraft.local.layout import WebPort
from miniraft.local.state import ClusterError
from miniraft.view.web.link import secret_of
from tests.learn.cluster.helpers import STUBS, async_test
from tests.support.free_ports import free_ports
from tests.support.local_cluster import beside
from tests.support.processes import fork_server


class Lamps(Extension):
    options = (click.Option(["--lamps"], type=int),)

    def check(self, values):
        raise ClusterError(f"{values['lamps']} lamps are too many")

    def environment(self, _layout):
        return {"LAMP": "o n"}


def test_its_options_are_checked_before_anything_is_deleted_and_its_variables_printed(tmp_path):
    prepare(Options(tmp_path, 1, free_ports(2)[0], False))
    group, directory = extended([Lamps()]), f"--data-dir={tmp_path}"
    result = CliRunner().invoke(group, [directory, "--fresh", "--yes", "--lamps=9"])
    assert str(result.exception) == "9 lamps are too many"
    assert "export LAMP='o n'\n" in CliRunner().invoke(group, ["env", directory]).output
    assert "--lamps" not in CliRunner().invoke(command, ["--help"]).output


@pytest.mark.parametrize("option", ["nodes", "base_port", "web_port", "kubernetes_port"])
def test_a_refused_fresh_start_deletes_nothing(tmp_path, option):
    options = Options(tmp_path, 1, free_ports(2)[0], False, fresh=True)
    layout = prepare(options)
    (tmp_path / "n1").mkdir()
    values = dict.fromkeys(("kubernetes", "topology", "programs", "kubernetes_port"))
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        if option in values:
            values[option] = port
        else:
            options = options._replace(**{option: port})
        with pytest.raises(ClusterError, match=str(port)):
            prepare(options, [Kubernetes()], values)
    assert (tmp_path / "n1").exists()
    assert prepare(Options(tmp_path)) == layout


class Lamp(Running):
    name = "lamp"
    modules = ("/lamp/lamp.js",)

    def __init__(self, file):
        self.files, self.posts = {"/lamp/lamp.js": file}, {"/switch": self.switch}
        self.members_at_shutdown = None

    async def start(self, host):
        self.host = host
        host.record({"kind": "lamp", "on": True})

    async def shut_down(self):
        self.members_at_shutdown = [process.state for process in self.host.cluster.processes.values()]

    async def switch(self, body):
        return {"got": body.decode()}

    def owns(self, _command, target):
        return target == "lamp"

    async def execute(self, command, _target):
        return f"lamp: {command}"

    def lines(self):
        return ["the lamp is on"]

    def status(self):
        return {"on": True}


@pytest.mark.real_time
@async_test
async def test_it_runs_with_the_cluster_in_the_terminal_and_on_the_page(tmp_path):
    layout = prepare(Options(tmp_path, 1, free_ports(3)[0] + 1, False))
    (tmp_path / "lamp.js").write_text("// lamp")
    lamp = Lamp(tmp_path / "lamp.js")
    supervisor = Supervisor(LocalCluster(layout, fork_server(), STUBS), [lamp])
    async with (
        control_server(supervisor),
        served_page(supervisor.source, tmp_path, WebPort(layout.page_port)),
        aiohttp.ClientSession(beside(supervisor.source.page_url, "")) as session,
    ):
        await supervisor.start()
        try:
            await supervisor.start_extensions()
            assert (await asyncio.to_thread(ask, tmp_path, "remove", "lamp"))["message"] == "lamp: remove"
            status = await asyncio.to_thread(ask, tmp_path, "status")
            assert (status["status"]["lamp"], status["message"][-14:]) == ({"on": True}, "the lamp is on")
            async with session.ws_connect(
                "/stream", params={"secret": secret_of(supervisor.source.page_url)}
            ) as stream:
                hello = await stream.receive_json()
            assert "lamp" in [record["kind"] for record in hello["records"]]
            assert await (await session.get(hello["modules"][0])).text() == "// lamp"
            assert (await session.post("/switch", json=1)).status == 403
            answer = await session.post("/switch", json=1, headers={"X-Miniraft-Token": hello["token"]})
            assert await answer.json() == {"got": "1"}
        finally:
            await supervisor.shut_down()
    assert lamp.members_at_shutdown == ["running"]
