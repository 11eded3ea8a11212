"""--cluster takes its endpoints from the member list, and says what that means for the result."""

import json
import re

import pytest

from miniraft.testing import Etcd, EtcdCluster
from tests.support.etcdctl import run_ours
from tests.support.free_ports import free_port
from tests.support.server_under_test import MINIRAFT, running_server
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


COMMANDS = ("endpoint health", "endpoint status", "endpoint hashkv", "defrag")


def test_the_advice_for_an_unreachable_member_is_about_its_advertised_url(tmp_path):
    advertised = f"--advertise-client-urls=http://127.0.0.1:{free_port()}"
    with running_server(tmp_path, advertised, program=MINIRAFT) as address:
        for command in COMMANDS:
            ours = run_ours(*command.split(), "--cluster", environment={"ETCDCTL_ENDPOINTS": address})
            assert ours.code == 1
            assert "give its client URL with the member's --advertise-client-urls." in ours.error_text
            assert (
                ours.error_text.count("leave out --cluster, and name the members in ETCDCTL_ENDPOINTS") == 1
            )


def test_without_the_flag_the_advice_is_about_the_endpoints():
    ours = run_ours(f"--endpoints=127.0.0.1:{free_port()}", "endpoint", "status")
    assert ours.error_text.endswith("give its client URL with --endpoints.\n")


def test_a_voter_without_a_client_url_is_named():
    """A member is listed without one until it has joined, whether it was added or restored."""
    peer_url = f"http://127.0.0.1:{free_port()}"
    with Etcd() as etcd:
        endpoints = f"--endpoints={etcd.endpoint}"
        assert run_ours(endpoints, "endpoint", "status", "--cluster").err == b""
        assert run_ours(endpoints, "member", "add", "n2", f"--peer-urls={peer_url}").code == 0
        ours = run_ours(endpoints, "endpoint", "status", "--cluster")
    assert (ours.code, len(ours.out.splitlines())) == (0, 1)
    assert re.match(rf"Warning: left out the voter \w+ \({peer_url}\), ", ours.error_text)


def test_a_cluster_is_unhealthy_while_a_voter_has_not_joined():
    peer_url = f"http://127.0.0.1:{free_port()}"
    with EtcdCluster(2) as cluster:
        endpoints = f"--endpoints={cluster.url('n1')}"
        health = (endpoints, "endpoint", "health", "--cluster", "-w=json")
        until(lambda: run_ours(*health).code == 0, "a healthy cluster")
        addition = (endpoints, "member", "add", "n3", f"--peer-urls={peer_url}")
        until(lambda: run_ours(*addition).code == 0, "the addition")
        ours = run_ours(*health)
    assert (ours.code, ours.last_error) == (1, "Error: unhealthy cluster")
    assert [row["endpoint"] for row in json.loads(ours.out) if not row["health"]] == [peer_url]


def test_the_leader_is_defragmented_last():
    with EtcdCluster(2) as cluster:
        for member in cluster.client.cluster.members():
            cluster.client.cluster.move_leader(member.id)
            url = cluster.url(member.name)
            until(lambda name=member.name: cluster.leader == name, "the new leader")
            ours = run_ours(f"--endpoints={url}", "defrag", "--cluster")
            assert [url in line for line in ours.out.decode().splitlines()] == [False, True]
