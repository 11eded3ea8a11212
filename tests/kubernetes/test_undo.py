"""A deleted namespace comes back under a real control plane, by docs/operating/undo.md."""

import base64
import contextlib
import subprocess

import pytest

from miniraft.learn.lab.node import Etcd, Node
from tests.support.free_ports import free_port
from tests.support.kubernetes import KUBERNETES_PATIENCE_SECONDS, require_kubernetes
from tests.support.processes import start
from tests.support.undo_page import reader_of_the_page
from tests.support.waiting import until

pytestmark = [pytest.mark.programs, pytest.mark.slow, pytest.mark.timeout(1200)]


@pytest.mark.parametrize("program", ["etcd", "miniraft"])
def test_a_deleted_namespace_comes_back(tmp_path, program):
    def kubectl(line):
        environment = node.environment | node.kubectl_environment
        done = subprocess.run(
            [programs.kubectl, *line.split()], env=environment, capture_output=True, text=True
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def run(name, command):
        process = start(command, stack.enter_context((tmp_path / f"{name}.log").open("wb")), node.environment)
        stack.callback(process.wait)
        stack.callback(process.kill)
        return process

    def wait_for_pods(count):
        until(
            lambda: kubectl("get pods -n shop").count("Pending") == count, "pods", KUBERNETES_PATIENCE_SECONDS
        )

    programs, node = require_kubernetes(), Node(tmp_path / "cp1", free_port())
    node.make_files()
    with reader_of_the_page(tmp_path, program) as reader, contextlib.ExitStack() as stack:
        etcd = Etcd([reader.url], reader.tls.ca_file, reader.tls.cert_file, reader.tls.key_file)
        api_server = run("api-server", node.api_server(programs, etcd))
        until(node.is_ready, "the API server", KUBERNETES_PATIENCE_SECONDS)
        manager = run("manager", node.controller_manager(programs, leader_elect=False))
        kubectl("create namespace shop")
        kubectl("create deployment web -n shop --image=nginx --replicas=2")
        kubectl("create configmap settings -n shop --from-literal=colour=blue")
        wait_for_pods(2)
        reader.back_up()
        kubectl("create secret generic database -n shop --from-literal=password=hunter2")
        listing = "get deployments,configmaps,secrets,pods -n shop -o jsonpath={..uid}{..data}"
        before, pods_before = kubectl(listing), set(kubectl("get pods -n shop -o name").split())
        kubectl("delete namespace shop")
        kubectl("create namespace meanwhile")
        reader.compact()

        reader.follow("1.")
        assert "is compacted" in reader.follow("2.")
        reader.follow("3.")
        manager.kill()
        manager.wait()
        shown = reader.follow("Kubernetes")
        assert "+ /registry/deployments/shop/web  Deployment shop/web [app=web]" in shown
        assert "Warning" not in shown
        shown = reader.type(
            "miniraft history --namespace shop --diff --from unix:///tmp/miniraft-$UID/open.sock"
        )
        assert all(
            text in shown for text in ('+ 2.colour: "blue"', "+ 2.password: (hidden)", '.nginx.2: "nginx"')
        )
        assert "hunter2" not in shown

        until(lambda: sorted(kubectl(listing).split()) == sorted(before.split()), "the API server's cache")
        manager = run("next-manager", node.controller_manager(programs, leader_elect=False))
        assert base64.b64encode(b"hunter2").decode() in before
        kubectl("scale deployment web -n shop --replicas=3")
        wait_for_pods(3)
        assert pods_before < set(kubectl("get pods -n shop -o name").split())
        assert kubectl("get namespaces shop meanwhile").count("Active") == 2
        assert (api_server.poll(), manager.poll()) == (None, None)
