"""The client's recipes in docs/examples/, as programs, and while the cluster's leader is killed."""

import contextlib
import os
import re
import signal
import subprocess
import sys
import threading
import time

import pytest

from miniraft.client import (
    Client,
    ClosedError,
    LeaseExpiredError,
    OutcomeUnknownError,
    UnavailableError,
    prefix,
)
from tests.client.clusters import on_one_cluster
from tests.client.recipes import PAGE, example, recipe
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until


@contextlib.contextmanager
def running(title, endpoint, *arguments):
    """Runs a program as its docstring says, and yields its process. In the end it must exit with 0."""
    command = [sys.executable, example(title), *arguments]
    environment = os.environ | {"ETCDCTL_ENDPOINTS": endpoint}
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as program:
        try:
            yield program
            assert program.wait(PATIENCE_SECONDS) == 0
        finally:
            program.kill()


def test_the_page_shows_the_function_of_the_program_for_locks():
    (shown,) = re.findall(r"^### Distributed locks\n\n```python\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
    assert shown in example("Distributed locks").read_text()


@pytest.mark.slow
def test_the_programs_that_end_by_themselves(etcd):
    etcd.client.put("stock/lamp", "0")
    with running("Conditional update", etcd.endpoint, "stock/lamp", "1"):
        pass
    for expected in ("sold\n", "sold out\n"):
        with running("Distributed locks", etcd.endpoint, "lamp") as program:
            assert program.stdout.read() == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    ("title", "arguments", "first_line"),
    [
        ("Leader election", ["a"], "leading with the token "),
        ("Dynamic configuration", [], "{'config/level': '1'}"),
        ("Work queue", [], "a report"),
    ],
)
def test_the_programs_that_print_until_ctrl_c(etcd, title, arguments, first_line):
    etcd.client.put("config/level", "1")
    etcd.client.put("queue/jobs/1", "a report")
    with running(title, etcd.endpoint, *arguments) as program:
        assert program.stdout.readline().startswith(first_line)
        program.send_signal(signal.SIGINT)


@pytest.mark.slow
def test_the_program_that_registers_a_service(etcd):
    with running("Service discovery", etcd.endpoint, "web", "10.0.0.1") as program:
        (pair,) = until(lambda: list(etcd.client.get_range(prefix("services/web/"))))
        assert pair.text == "10.0.0.1"
        program.send_signal(signal.SIGINT)


class Programs:
    """Runs functions in threads, each with its own client, until that client is closed."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.running = {}

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for name in list(self.running):
            self.end(name)

    def start(self, name, function, *args):
        client = Client(self.cluster.endpoints)

        def run():
            with pytest.raises((ClosedError, LeaseExpiredError)):
                function(client, *args)

        thread = threading.Thread(target=run, name=name, daemon=True)
        thread.start()
        self.running[name] = client, thread

    def end(self, name):
        client, thread = self.running.pop(name)
        client.close()
        thread.join(PATIENCE_SECONDS)
        assert not thread.is_alive(), f"{name} does not end"


@on_one_cluster
def test_a_lock(cluster, client):
    sell = recipe("Distributed locks")["sell"]
    client.put("stock/lamp", "20")
    outcomes = []

    def shop():
        while outcomes[-1:] != [False]:
            try:
                outcomes.append(sell(client.within(2), "lamp"))
            except (OutcomeUnknownError, UnavailableError):
                outcomes.append(None)  # may or may not have been sold

    shops = [threading.Thread(target=shop, daemon=True) for _ in range(2)]
    for worker in shops:
        worker.start()
    until(lambda: len(outcomes) > 4)
    cluster.kill(cluster.leader())
    for worker in shops:
        worker.join(PATIENCE_SECONDS)
    assert client.get("stock/lamp").text == "0"
    assert outcomes.count(True) <= 20 <= outcomes.count(True) + outcomes.count(None)


@on_one_cluster
def test_an_election(cluster, client):
    with Programs(cluster) as programs:
        lead = recipe("Leader election")["lead"]
        turns = []

        def work(leadership):
            turns.append((leadership.value, leadership.token))
            time.sleep(0.02)

        programs.start("first", lead, "first", work, 3)
        until(lambda: turns)
        programs.start("second", lead, "second", work, 3)
        cluster.kill(cluster.leader())
        programs.end("first")
        until(lambda: turns[-1][0] == b"second")
        assert [token for _, token in turns] == sorted(token for _, token in turns)
        assert client.election("scheduler").leader().text == "second"


@on_one_cluster
def test_a_configuration(cluster, client):
    with Programs(cluster) as programs:
        seen = []
        cluster.put("config/level", "1")
        programs.start("app", recipe("Dynamic configuration")["follow_configuration"], seen.append)
        until(lambda: seen == [{"config/level": "1"}])
        cluster.kill(cluster.leader())
        cluster.put("config/color", "red")
        until(lambda: seen[-1] == {"config/level": "1", "config/color": "red"})


@on_one_cluster
def test_a_service_registry(cluster, client):
    with Programs(cluster) as programs:
        register = recipe("Service discovery")["register"]
        with client.mirror(prefix("services/web/")) as services:
            for address in ("10.0.0.1", "10.0.0.2"):
                programs.start(address, register, "web", address, 3)
            until(lambda: len(services) == 2)
            cluster.kill(cluster.leader())
            programs.end("10.0.0.1")
            until(lambda: [pair.text for pair in services.values()] == ["10.0.0.2"])


@on_one_cluster
def test_a_registration_comes_back_when_it_is_removed(cluster, client):
    def registered():
        return [pair for pair in client.get_range(prefix("services/web/")) if pair.text == "10.0.0.1"]

    with Programs(cluster) as programs:
        programs.start("web", recipe("Service discovery")["register"], "web", "10.0.0.1", 60)
        for remove in (
            lambda pair: client.delete(pair.key),
            lambda pair: client.put(pair.key, "a mistake"),
            lambda pair: client.leases.revoke(pair.lease),
        ):
            (pair,) = until(registered)
            remove(pair)
        assert until(registered)[0].lease


@on_one_cluster
def test_a_work_queue(cluster, client):
    with Programs(cluster) as programs:
        work = recipe("Work queue")["work"]
        done = []

        def handle(job):
            time.sleep(0.01)
            done.append(job.text)

        for worker in ("first", "second"):
            programs.start(worker, work, handle, 3)
        for number in range(10):
            cluster.put(f"queue/jobs/{number}", f"before {number}")
        cluster.kill(cluster.leader())
        programs.end("first")
        for number in range(10, 20):
            cluster.put(f"queue/jobs/{number}", f"after {number}")
        until(lambda: len(set(done)) == 20)
        until(lambda: not cluster.client.get_range(prefix("queue/jobs/")))


@on_one_cluster
def test_a_work_queue_loses_no_job_whose_key_is_reused(cluster, client):
    done = []

    def handle(job):
        if not done:
            client.delete("queue/jobs/c")
            for name in "abc":
                client.put(f"queue/jobs/{name}", f"new {name}")
        done.append(job.text)

    for name in "abc":
        client.put(f"queue/jobs/{name}", f"old {name}")
    with Programs(cluster) as programs:
        programs.start("worker", recipe("Work queue")["work"], handle, 60)
        until(lambda: not client.get_range(prefix("queue/")))
    assert done == ["old a", "new b", "new c", "new a"]


def test_the_quick_start(cluster):
    """The page's program with a transaction, on a cluster that etcdctl's variable names."""
    cluster.heal()
    cluster.clear(prefix("stock/"))
    code = re.search(r"```python\n(# sell.py\n.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)[1]
    environment = os.environ | {"ETCDCTL_ENDPOINTS": ",".join(cluster.endpoints)}
    command = [sys.executable, "-c", code]
    printed = subprocess.check_output(command, env=environment, text=True, timeout=PATIENCE_SECONDS)
    assert printed == "True\nb'stock/42' b'6'\n"
