"""Pastes the commands that `doctor` prints into a shell, in the states that a learner reaches with Docker.

Every row must end with all members healthy, and with the key that was written at its start. Containers are
slow to start, so the rows share one cluster.
"""

import contextlib
import os
import re
import subprocess
from typing import NamedTuple

import pytest

from tests.documentation.pages import recipe
from tests.support.compose import ROOT, ComposeCluster, NotAcknowledged, require_docker, until
from tests.support.free_ports import free_ports
from tests.support.patience import PATIENCE_SECONDS

pytestmark = pytest.mark.programs

NAMES = ("n1", "n2", "n3", "n4", "n5")
DOCTOR = "docker compose exec -e COLUMNS=60 view miniraft doctor --sample=0s"
FUNCTIONS = """
dc() { docker compose "$@"; }
wipe() { dc rm --stop --force "$@" && for N; do docker volume rm "${COMPOSE_PROJECT_NAME}_$N"; done; }
partition() { dc exec view miniraft view partition "$@"; }
retry() { for _ in $(seq 30); do "$@" && return; sleep 1; done; return 1; }
add() { retry dc exec n1 etcdctl-py member add "$1" --peer-urls="https://$1:2380"; }
"""


def paste(cluster, script):
    """Runs a script in a shell that knows only the first Compose file, and returns the finished process."""
    file = str(ROOT / "docker-compose.yml")
    return subprocess.run(
        ["bash", "-ec", script],
        env=cluster.environment | {"COMPOSE_PROJECT_NAME": cluster.project, "COMPOSE_FILE": file},
        cwd=cluster.directory,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=10 * PATIENCE_SECONDS,
    )


def must_work(cluster, script):
    done = paste(cluster, script)
    assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}\n{cluster.logs()}"
    return done.stdout


def report_with(cluster, command, *patterns):
    """Runs doctor until it sees the state, which the members take some seconds to notice."""
    reports = []

    def has_them():
        reports.append(paste(cluster, command).stdout)
        return all(re.search(pattern, " ".join(reports[-1].split())) for pattern in patterns)

    until(has_them, lambda: f"{patterns} in\n{reports[-1]}")
    print(f"$ {command}\n{reports[-1]}")
    return reports[-1]


def commands_in(report):
    """Returns the commands for a user who gives up no data, and those that follow "Only if ... lost"."""
    harmless, if_lost = [], []
    for finding in report.partition("\nNot checked:")[0].split("\n\n"):
        for commands, text in zip((harmless, if_lost), re.split(r"Only\s+if", finding), strict=False):
            commands.extend(re.findall(r"^    (.*)", text, re.MULTILINE))
    return harmless, if_lost


# What the user does with a report -------------------------------------------------------------
def bring_back(cluster, report):
    for command in commands_in(report)[0]:
        must_work(cluster, command)


def declare_lost(cluster, report):
    """Follows the first `doctor --lost`, whose report also covers the other members that are down."""
    for command in commands_in(report)[1]:
        if "--lost" in command:
            bring_back(cluster, report_with(cluster, command, "you have declared the loss"))
            return
        must_work(cluster, command)


def start_and_then_follow_the_link(cluster, report):
    bring_back(cluster, report)
    report = report_with(cluster, DOCTOR, "n1 runs, but", "n3 runs, but")
    assert "--lost" not in report
    assert not re.search("Start|compose up", report)
    read_log = commands_in(report)[0][0]
    until(lambda: "this directory is empty" in must_work(cluster, read_log), "n1 to say why it waits")
    follow_the_link(cluster, report)


def follow_the_link(cluster, report):
    assert "docker.md#quorum-loss" in report
    must_work(cluster, recipe("docker.md", "force-new-cluster"))


def compare_the_survivors(cluster, report):
    """n2 waits, and has a write that n3 lacks."""
    assert "--lost" not in report
    report_with(cluster, f"{DOCTOR} --lost=n1", "docker.md#quorum-loss")
    newer, older = stop_and_read_verdicts(cluster, "n2", "n3")
    assert newer["last entry"] > older["last entry"]
    follow_the_link(cluster, report)
    assert cluster.get("n3", "late") == "write"


def declare_lost_and_compare_two_of_five(cluster, report):
    """n2 and n5 both answer, but their status cannot show which has the later writes."""
    stop, doctor = commands_in(report)[1]
    must_work(cluster, stop)
    report = report_with(cluster, doctor, "n2 and n5 have survived", "docker.md#quorum-loss")
    assert commands_in(report) == ([], [])
    of_n2, of_n5 = stop_and_read_verdicts(cluster, "n2", "n5")
    assert of_n2["revision"] == of_n5["revision"]

    script = recipe("docker.md", "force-new-cluster")
    (line,) = re.findall(r".* n3 .*\n", script)
    script = script.replace(line, "".join(line.replace("n3", name) for name in ("n3", "n4", "n5")))
    both_files = f"-f {ROOT}/docker-compose.yml -f {ROOT}/docker-compose.five.yml"
    must_work(cluster, script.replace("compose up", f"compose {both_files} up"))


def stop_and_read_verdicts(cluster, *names):
    must_work(cluster, "docker compose stop")
    outputs = [paste(cluster, recipe("docker.md", "rescue data").replace("n2", name)) for name in names]
    pattern = r": revision ([\d,]+), .* Last entry: term (\d+), index (\d+)"
    found = [re.search(pattern, output.stdout) for output in outputs]
    return [{"revision": each[1], "last entry": (int(each[2]), int(each[3]))} for each in found]


def start_the_added_member_and_shrink(cluster, report):
    bring_back(cluster, report)
    report_with(cluster, DOCTOR, "has 4 voting members", "Nothing needs action")
    must_work(cluster, "docker compose up -d --wait")


class Row(NamedTuple):
    size: int
    cause: str  # a shell script
    sign: str  # a pattern in the report
    follow: object = bring_back


HAS_LEADER, NO_LEADER = r"leader n\d.*", "The cluster has no leader"
ADD_N4 = "add n4; dc stop view; dc up -d --wait --wait-timeout=120"
RESTART_NEWEST = (
    "partition n3 n1,n2; retry dc exec n2 etcdctl-py put late write; dc kill n1 n2; wipe n1; dc start n2"
)
ROWS = [
    Row(3, "dc kill n1", f"{HAS_LEADER}n1 does not"),
    Row(3, "dc kill n1 n2", NO_LEADER),
    Row(3, "dc pause n3", f"{HAS_LEADER}n3 does not"),
    Row(3, "dc pause n1; dc stop n2", NO_LEADER),
    Row(3, "dc stop n1 n2 n3", "No member gave its status"),
    Row(3, "partition n1 n2,n3", "n1 is cut off"),
    Row(3, "partition n1 n2 n3", NO_LEADER),
    Row(3, "dc rm -sf certs n2", f"{HAS_LEADER}n2 does not"),
    Row(3, "dc rm -f certs; dc stop n3", f"{HAS_LEADER}n3 does not", declare_lost),
    Row(3, "wipe n1", f"{HAS_LEADER}n1 does not"),
    Row(3, "dc rm -f certs; wipe n3", f"{HAS_LEADER}n3 does not", declare_lost),
    Row(3, "dc kill n2 n3", NO_LEADER, declare_lost),
    Row(3, "wipe n1 n3", NO_LEADER, start_and_then_follow_the_link),
    Row(3, "wipe n1 n3; dc stop n2; dc up -d --no-deps n1 n2 n3", "quorum-loss", follow_the_link),
    Row(3, RESTART_NEWEST, f"n2 runs, but.*{NO_LEADER}", compare_the_survivors),
    Row(3, RESTART_NEWEST, f"n2 runs, but.*{NO_LEADER}"),
    Row(3, ADD_N4, "was added", declare_lost),
    Row(3, ADD_N4, "was added", start_the_added_member_and_shrink),
    Row(5, "dc kill n1 n2", f"{HAS_LEADER}n1 does not.*n2 does not"),
    Row(5, "dc stop n3 n4 n5", NO_LEADER),
    Row(5, "partition n1,n2 n3,n4,n5", "n1 is cut off"),
    Row(5, "dc rm -sf certs n4", f"{HAS_LEADER}n4 does not"),
    Row(5, "wipe n5", f"{HAS_LEADER}n5 does not", declare_lost),
    Row(5, "wipe n4 n5", f"{HAS_LEADER}n4 does not.*n5 does not"),
    Row(5, "wipe n1 n4", f"{HAS_LEADER}n1 does not.*n4 does not", declare_lost),
    Row(5, "dc kill n4; dc run --rm certs", "has 4 voting members"),
    Row(5, "wipe n1 n3 n4", NO_LEADER, declare_lost_and_compare_two_of_five),
    Row(5, "wipe n1 n2 n3 n4", NO_LEADER, declare_lost),
]


def has_voters(cluster, size):
    with contextlib.suppress(NotAcknowledged):
        lists = [
            cluster.call(name, "/v3/cluster/member/list", {"linearizable": True})["members"]
            for name in NAMES[:size]
        ]
        return all(sum(not member.get("isLearner") for member in listed) == size for listed in lists)
    return False


@pytest.fixture(scope="module")
def cluster_of(tmp_path_factory):
    """A function that returns a healthy cluster of a size: the last row's, if that still is one."""
    require_docker()
    clusters = []

    def healthy(size):
        if clusters and not (len(clusters[0].members) == size and has_voters(clusters[0], size)):
            clusters.pop().destroy()
        if not clusters:
            page_port, *ports = free_ports(1 + size)
            files = ["docker-compose.yml", *["docker-compose.five.yml"] * (size == 5)]
            named = dict(zip(NAMES, ports, strict=False))
            directory = tmp_path_factory.mktemp("compose")
            project = f"miniraft-advice-{os.getpid()}"
            clusters.append(
                ComposeCluster(project, files, named, page_port, directory, has_health_checks=True)
            )
            clusters[0].up()
        return clusters[0]

    yield healthy
    for cluster in clusters:
        cluster.destroy()


def title(row):
    return f"of {row.size}: {row.cause}: {row.follow.__name__}"


@pytest.mark.parametrize("row", ROWS, ids=title)
def test_the_pasted_commands_lead_to_a_healthy_cluster(cluster_of, row):
    cluster = cluster_of(row.size)

    def values():
        return {cluster.get(name, "kept") for name in cluster.members}

    cluster.put_soon(cluster.members, "kept", title(row))
    assert values() == {title(row)}, "any member may be the survivor"
    must_work(cluster, FUNCTIONS + row.cause)
    row.follow(cluster, report_with(cluster, DOCTOR, row.sign))
    until(lambda: has_voters(cluster, row.size), cluster.logs)
    for name in cluster.members:
        cluster.put_soon([name], "written-afterwards", name)
    assert values() == {title(row)}
