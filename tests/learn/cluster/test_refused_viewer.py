"""Members that refuse the viewer are not dead: what the web UI, the terminal and the commands say then."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from miniraft.client import Client
from miniraft.testing import EtcdCluster
from tests.support.browser import running_browser, wait_for_text
from tests.support.free_ports import free_ports
from tests.support.local_cluster import ENVIRONMENT, miniraft, running
from tests.support.patience import PATIENCE_SECONDS
from tests.support.real_etcd import real_binary

pytestmark = pytest.mark.real_time


REFUSED = r"^status alive=3/3 .*members=n1:no-access,n2:no-access,n3:no-access"
NO_LEADER = "it has no leader, which a login needs"
REMEDY = "`etcdctl-py --user root auth disable`"


def enable_authentication(client):
    client.auth.add_user("root", "secret")
    client.auth.add_role("root")
    client.auth.grant_role("root", "root")
    client.auth.enable()


@pytest.mark.programs
def test_a_cluster_without_tls_gets_authentication(tmp_path):
    base = free_ports(7)[0] + 1
    with running(tmp_path, "--no-tls", "--base-port", str(base)) as cluster:
        cluster.wait_for("^ready ")
        with Client(f"127.0.0.1:{base}", timeout=PATIENCE_SECONDS) as client:
            enable_authentication(client)
        cluster.wait_for(REFUSED)
        shown = miniraft(tmp_path, "status").stdout
        assert "leader unknown; alive 3/3, quorum 2, no access to 3" in shown
        assert REMEDY in shown
        assert cluster.stop() == 0

    with running(tmp_path) as cluster:
        cluster.wait_for("^ready leader=- ")
        with ThreadPoolExecutor() as pool:  # each waits a second to be admitted
            commands = (["kill", "leader"], ["add"], ["partition", "n1"])
            for result in pool.map(lambda words: miniraft(tmp_path, *words, check=False), commands):
                assert REMEDY in result.stderr
        with running_browser() as browser:
            page = browser.new_page()
            page.set_default_timeout(PATIENCE_SECONDS * 1000)
            page.goto(cluster.wait_for("^web url=").partition("=")[2])
            wait_for_text(page, "#quorum-words", "alive 3/3, quorum 2, no access to 3")
            wait_for_text(page, "#why", REMEDY)
            assert page.locator("#leads").inner_text() == "leader unknown"
            assert page.locator("#picture .node .role").all_text_contents() == ["no access"] * 3

            with Client(
                f"127.0.0.1:{base}", user="root", password="secret", timeout=PATIENCE_SECONDS
            ) as root:
                root.auth.disable()
            wait_for_text(page, "#quorum-words", "alive 3/3, quorum 2, can lose 1")
        assert cluster.stop() == 0


def test_the_password_of_a_running_view_is_changed(tmp_path):
    with EtcdCluster(1) as cluster:
        enable_authentication(cluster.client)
        endpoint = cluster.endpoint("n1")
        words = (f"--endpoints={endpoint}", "--no-web", "--user=root:secret")
        with running(tmp_path, *words, command="view") as viewer:
            viewer.wait_for("^ready ")
            with Client(endpoint, user="root", password="secret", timeout=PATIENCE_SECONDS) as root:
                root.auth.change_password("root", "other")
            viewer.wait_for("^status alive=1/1 .*n1:no-access")
            viewer.wait_for("start the view again, and give --user root with its current password")
            cluster.kill("n1")
            viewer.wait_for("^status alive=0/1 .*n1:unreachable")
            viewer.wait_for("n1 +does not answer")


@pytest.mark.parametrize(
    "program",
    [pytest.param(None, marks=pytest.mark.slow), pytest.param("etcd", marks=pytest.mark.programs)],
)
def test_a_password_is_given_while_the_majority_is_lost(tmp_path, program):
    with EtcdCluster(2, program=program and real_binary(program)) as cluster:
        enable_authentication(cluster.client)
        cluster.kill("n2")
        words = (f"--endpoints={cluster.endpoint('n1')}", "--no-web", "--user=root:secret")
        with running(tmp_path, *words, command="view") as viewer:
            viewer.wait_for(f"{cluster.url('n1')} cannot be viewed: {NO_LEADER}")
            cluster.restart("n2")
            viewer.wait_for(r"^status alive=2/2 .*leader=n\d")


@pytest.mark.slow
def test_a_member_that_is_cut_off_has_not_heard_of_the_login(tmp_path):
    with EtcdCluster(3) as cluster:
        enable_authentication(cluster.client)
        words = (f"--endpoints={','.join(cluster.endpoints)}", "--user=root:secret")
        view = [sys.executable, "-m", "miniraft", "view", *words]
        options = {"text": True, "env": ENVIRONMENT, "timeout": PATIENCE_SECONDS}
        subprocess.check_output([*view, "partition", "n1"], **options)
        with running(tmp_path, *words, "--no-web", command="view") as viewer:
            viewer.wait_for(f"n1 .* cannot be viewed: {NO_LEADER}")
            viewer.wait_for("^status alive=3/3 .*members=n1:no-access")
            healed = subprocess.check_output([*view, "heal"], **options)
            assert healed.startswith(f"healed, except at n1: {NO_LEADER}")
            seen = len(viewer.lines)
            cluster.restart("n1")
            viewer.wait_for("^status alive=3/3 .*members=n1:(follower|leader)", seen)
