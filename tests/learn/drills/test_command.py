"""The commands of `miniraft drill`, and how its kubelet treats manifests and processes."""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from miniraft.learn.lab.drills import control
from miniraft.learn.lab.drills.site import choose_api_port, choose_base_port, find_directory
from miniraft.learn.lab.drills.terminal.command import main as stand_in
from tests.support.drills import run_drill, started
from tests.support.free_ports import free_ports
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def learner(tmp_path_factory):
    """Each test leaves the drill as it found it."""
    with started("backup", tmp_path_factory.mktemp("drill")) as learner:
        yield learner


def is_alive(pid):
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def test_the_pod_follows_its_manifest(learner):
    manifest = learner.nodes["cp1"].manifest
    first = learner.container().pid
    with learner.edited(("status: {}", "# only a comment\nstatus: {}")):
        shutil.copy(manifest, manifest.with_name(".etcd.yaml.swp"))
        assert (learner.container().pid, learner.container().warnings) == (first, [])
    with learner.edited(("count=10000", "count=5000")):
        assert learner.container().pid not in (first, None)
        assert not is_alive(first)

    second = learner.container().pid
    manifest.rename(learner.directory / "away.yaml")
    assert "NoPod" in learner.drill("status")
    assert not is_alive(second)
    (learner.directory / "away.yaml").rename(manifest)
    assert "Running" in learner.drill("status")


def test_a_member_that_dies_is_started_again(learner):
    pid = learner.container().pid
    os.kill(pid, signal.SIGKILL)
    until(lambda: learner.container().pid not in (pid, None))
    assert "the container was killed by signal 9" in learner.drill("logs", "cp1", "--tail=200")


def test_a_half_edited_manifest_stops_the_pod_and_is_explained(learner):
    with learner.edited(("    - --name", "  - : --name")):
        said = learner.drill("status")
        assert "NoPod" in said
        assert "etcd.yaml is ignored: invalid YAML in line" in said
        assert "invalid YAML" in learner.drill("logs", "cp1", "--tail=200")
        assert "no valid manifest" in run_drill("restart", "cp1", "--data-dir", learner.directory).stderr
    assert learner.container().state == "Running"


def test_a_member_that_fails_shows_why_with_the_containers_paths(learner):
    with learner.edited(("pki/etcd/server.key", "pki/apiserver.key")):
        said = until(lambda: "CrashLoopBackOff" in (said := learner.drill("status")) and said)
        typed = learner.shell(
            "sudo crictl logs $(crictl ps -aq --name etcd --state exited); echo =====\n"
            "cat /var/log/pods/kube-system_etcd-cp1_*/etcd/0.log; echo =====\n"
            "sudo systemctl status kubelet"
        )
    log, file, journal = typed.split("=====")
    for text in (log, file):
        assert " /etc/kubernetes/pki/apiserver.key" in text
        assert "kubelet: " not in text
    assert re.search(r"(?s)active \(running\).* cp1 kubelet.*etcd-cp1: the container exited", journal)
    assert "is in no volume" in said
    assert "exited with code 1" in said
    assert said.count("/etc/kubernetes/pki/apiserver.key") >= 2
    assert ".drill/" not in said + typed


def test_crictl_stops_a_container_and_keeps_its_log(learner):
    first = learner.container()
    said = learner.shell('ID=$(crictl ps -q); crictl stop "$ID"; crictl ps -a; crictl logs --tail 1 "$ID"')
    assert learner.container().pid not in (first.pid, None)
    run = first.runs[-1][0]
    assert re.search(rf"Running +etcd +{run + 1} .*\n{said[:13]} .* Exited +etcd +{run} .*\n{{.*}}\n$", said)


@pytest.mark.parametrize(
    ("typed", "said"),
    [
        ("crictl inspect 1", "stand-in has ps"),
        ("crictl exec -it none sh", "see the first column of: crictl ps -a"),
        ("crictl logs etcd", "see the first column of: crictl ps -a"),
        ("crictl ps --name (", "no regular expression"),
        ("systemctl stop kubelet", "move its file out of /etc/kubernetes/manifests"),
        ("journalctl -xeu containerd", "only kubelet"),
        ("journalctl -n many", "no number of lines"),
        ("kubeadm reset -f", "rm for reset"),
        ("kubeadm certs renew admin.conf", "use one of all, apiserver,"),
    ],
)
def test_what_a_stand_in_cannot_do_takes_one_line(learner, capsys, typed, said):
    assert stand_in(str(learner.directory), *typed.split()) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert said in line


def test_kubectl_exec_saves_into_the_pods_volume_and_a_restore_gives_no_advice_for_servers(learner):
    pki = "/etc/kubernetes/pki/etcd"
    save = (
        f"ETCDCTL_CACERT={pki}/ca.crt etcdctl --endpoints={learner.nodes['cp1'].client_url} "
        f"--cert {pki}/peer.crt --key={pki}/peer.key snapshot save /var/lib/etcd/saved.db"
    )
    said = learner.shell(
        f'kubectl exec etcd-master -n kube-system -- sh -c "{save}"\n'
        "etcdutl snapshot restore /var/lib/etcd/saved.db --data-dir /var/lib/restored\n"
        "rm -r /var/lib/etcd/saved.db /var/lib/restored"
    )
    assert said.startswith("kubectl: etcd-cp1 stands in for etcd-master\n")
    assert said.splitlines()[-1].startswith("Restored ")


def test_a_missing_directory_is_created_only_if_the_type_says_so(learner):
    data = learner.nodes["cp1"].data
    with learner.edited(("lib/etcd\n      type: DirectoryOrCreate", "lib/etcd-new\n      type: Directory")):
        assert "of the volume etcd-data does not exist" in learner.drill("status")
    assert not Path(f"{data}-new").exists()


def test_hints_come_one_by_one(learner):
    assert [learner.drill("hint").count("Hint ") for _ in range(4)] == [1, 2, 3, 3]
    assert "cp1/opt/backup/etcd.db" in learner.drill("task")


@pytest.mark.programs
def test_the_environment_leads_away_from_other_clusters(learner, monkeypatch):
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", "other")
    monkeypatch.setenv("KUBECONFIG", "mine")
    said = learner.shell('echo "[$ETCDCTL_ENDPOINTS] $KUBECONFIG"; cd /; miniraft drill task')
    assert said.startswith(f"[] {learner.directory}/")
    assert "Back up etcd" in said


def test_a_command_finds_the_drill_that_it_is_typed_in(learner, monkeypatch):
    monkeypatch.chdir(learner.nodes["cp1"].pki)
    assert find_directory(None) == learner.directory


def test_a_running_drill_is_not_replaced(learner):
    assert "end it first" in run_drill("start", "restore", "--data-dir", learner.directory).stderr
    assert "Back up etcd" in learner.drill("task")


def test_wrong_starts_change_nothing(tmp_path):
    (tmp_path / "mine.txt").touch()
    new = tmp_path / "new"
    with socket.create_server(("127.0.0.1", 0)) as taken:
        for words, said in (
            (("bakup", "--data-dir", new), "backup, restore"),
            (("backup", "--data-dir", new, "--cause", "address"), "leave --cause out"),
            (("api-server", "--data-dir", new, "--cause", "adress"), "use one of address, authority"),
            (("backup", "--data-dir", tmp_path), "in use for something else"),
            (("backup", "--data-dir", new, "--base-port", 65535), "use a port from 1 to 65533"),
            (("backup", "--data-dir", new, "--base-port", taken.getsockname()[1]), "another --base-port"),
            (("deployment", "--data-dir", new), "kube-apiserver"),
        ):
            done = run_drill("start", *words, env={"PATH": str(tmp_path)})
            assert (done.returncode, said in done.stderr) == (1, True), done.stderr
    assert "there is no drill in" in run_drill("check", "--data-dir", new).stderr
    assert [path.name for path in tmp_path.iterdir()] == ["mine.txt"]


def test_ports_in_use_are_passed_over(monkeypatch):
    free = free_ports(3)[0]
    with socket.create_server(("127.0.0.1", 0)) as taken:
        monkeypatch.setattr(
            "miniraft.learn.lab.drills.site._DEFAULT_BASE_PORTS", (taken.getsockname()[1], free)
        )
        assert choose_base_port(None, 3) == free
        for usual, chosen in ((taken.getsockname()[1], 0), (free, free)):
            monkeypatch.setattr("miniraft.learn.lab.drills.site.USUAL_API_PORT", usual)
            assert (choose_api_port(None), choose_api_port(free)) == (chosen, 0)


def stop(learner):
    learner.drill("stop")
    assert "the drill has ended" in run_drill("check", "--data-dir", learner.directory).stderr


def forget(learner):
    long_ago = time.time() - control.IDLE_SECONDS - 1
    os.utime(learner.site.private / "control", (long_ago, long_ago))


def delete(learner):
    learner.directory.rename(learner.directory.with_name("trash"))


@pytest.mark.parametrize("end", [stop, forget, delete])
def test_nothing_is_left_running(tmp_path, end):
    with started("backup", tmp_path) as learner:
        pid = learner.container().pid
        end(learner)
        until(lambda: not is_alive(pid))
        until(lambda: not any(map(control.is_running, tmp_path.iterdir())))


def test_an_interrupted_start_ends_the_drill_and_can_be_repeated(tmp_path):
    directory = tmp_path / "my drill"
    words = ["start", "maintenance", "--data-dir", directory, "--base-port", str(free_ports(15)[0])]
    with subprocess.Popen(
        [sys.executable, "-m", "miniraft", "drill", *words], stderr=subprocess.PIPE
    ) as start:
        assert b"writing certificates" in start.stderr.readline()
        assert b"starting etcd" in start.stderr.readline()
        start.terminate()
        start.communicate()
    assert start.returncode == 130
    assert not control.is_running(directory)
    assert "is not ready" in run_drill("check", "--data-dir", directory).stderr
    with started("backup", tmp_path):
        assert sorted(path.name for path in directory.iterdir()) == [".drill", "cp1"]


def test_the_next_drill_starts_from_a_directory_of_the_last(tmp_path):
    with started("backup", tmp_path) as last:
        control.stop_kubelet(last.directory)
        script = f"""
            cd /etc/kubernetes/manifests
            said=$(miniraft drill start restore --base-port {free_ports(20)[0]})
            echo "$said"
            eval "$(echo "$said" | command sed -n 's/^To begin: //p')"
            ls cp1/opt/backup
            """
        said = last.shell(script)
    assert "working directory was deleted" in said
    assert said.endswith("\netcd.db\n")
