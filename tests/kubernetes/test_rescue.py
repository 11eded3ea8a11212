"""The only etcd of a real control plane is killed and damaged, and comes back as the manual says."""

import contextlib
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from miniraft.learn.lab.node import Etcd, Node
from tests.documentation.pages import blocks
from tests.support.free_ports import free_port
from tests.support.kubernetes import KUBERNETES_PATIENCE_SECONDS, require_kubernetes
from tests.support.local_cluster import ROOT
from tests.support.member_processes import Processes, initial_cluster
from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import start
from tests.support.real_etcd import real_binary
from tests.support.waiting import until
from tests.tools.doctor.log_reports import problems
from tests.tools.migrate.in_place.etcds import start_etcd
from tests.tools.rescue.ageing import database_of
from tests.tools.rescue.damage import PAGE, overwrite

pytestmark = [pytest.mark.programs, pytest.mark.slow, pytest.mark.timeout(1200)]

LISTING = "get namespaces,deployments,configmaps,secrets,clusterroles -A -o jsonpath={..uid}{..data}"


def test_kubectl_shows_the_same_objects(tmp_path):
    def kubectl(line, *, check=True):
        words, environment = [programs.kubectl, *line.split()], node.environment | node.kubectl_environment
        return subprocess.run(words, env=environment, capture_output=True, text=True, check=check).stdout

    def shell(script, directory):
        path = os.pathsep.join(
            map(str, (Path(sys.executable).parent, real_binary("etcdutl").parent, os.environ["PATH"]))
        )
        done = subprocess.run(
            ["bash", "-ec", script], cwd=directory, env={"PATH": path}, capture_output=True, text=True
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    programs, node = require_kubernetes(), Node(tmp_path / "node", free_port())
    node.make_files()
    with Processes(tmp_path) as processes, contextlib.ExitStack() as stack:
        member = processes.new("cp1")
        start_etcd(member, "3.5", initial_cluster(member), "--snapshot-count=50")
        output = stack.enter_context((tmp_path / "api-server.log").open("wb"))
        api_server = start(
            node.api_server(programs, Etcd([f"http://{member.client}"])), output, node.environment
        )
        stack.callback(api_server.wait)
        stack.callback(api_server.kill)
        until(node.is_ready, "the API server", KUBERNETES_PATIENCE_SECONDS)
        kubectl("create namespace shop")
        kubectl("create deployment web -n shop --image=nginx")
        kubectl("create secret generic database -n shop --from-literal=password=hunter2")
        before = kubectl(LISTING)
        member.kill()
        database = database_of(member.data)
        for found in re.finditer(b"/registry/clusterroles/admin", database.read_bytes()):
            overwrite(database, found.start() // PAGE * PAGE, bytes(PAGE))
        start_etcd(member, "3.5", initial_cluster(member))
        assert member.process.wait(PATIENCE_SECONDS)

        page = (ROOT / "docs" / "operating" / "does-not-start.md").read_text()
        assert "database-damaged" in problems(member.log().encode())
        typed = "".join(block.text for block in blocks(page) if block.kind == "shell")
        for_one_member = typed.replace(" n2-copy n3-copy", "").replace("/root/", "")
        said = shell(for_one_member.replace("/var/lib/etcd", "cp1"), tmp_path)
        assert "\nCOMPLETE: " in said
        shell(re.search(r"^For cp1, .*\n((?:  .*\n)+)", said, re.MULTILINE)[1], member.data)
        start_etcd(member, "3.5", initial_cluster(member))

        assert member.status().header.revision > 10**9
        until(
            lambda: kubectl(LISTING, check=False) == before, "the same objects", KUBERNETES_PATIENCE_SECONDS
        )
        kubectl("create configmap afterwards -n shop")
        assert api_server.poll() is None
