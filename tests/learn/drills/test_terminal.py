"""The functions of a drill's terminal, on a directory in which nothing runs."""

import os
import shlex
import subprocess

import pytest

from miniraft.learn.lab.drills.site import NODE_DIRECTORIES, Site
from miniraft.learn.lab.drills.terminal.command import ENDPOINT_VARIABLE, FUNCTIONS_FILE, install
from tests.support.requirements import require_program

# What is typed, and what it prints. ROOT is the drill's directory.
SESSION = (
    (f"sudo -E echo {' '.join(NODE_DIRECTORIES)}", " ".join(f"ROOT/cp1{path}" for path in NODE_DIRECTORIES)),
    (
        "sudo echo /etc/hosts /var/library '' --dir=/var/lib/a",
        "/etc/hosts /var/library  --dir=ROOT/cp1/var/lib/a",
    ),
    ("sudo echo '/var/log/a b' /var/log/none*", "ROOT/cp1/var/log/a b ROOT/cp1/var/log/none*"),
    ("ls /etc/kubernetes/drill-test", "a.yaml"),
    ("cat /etc/kubernetes/drill-t*/*.yaml", "cp1 has /etc/kubernetes/pki"),
    ("grep -c /etc/kubernetes/pki /etc/kubernetes/drill-test/a.yaml", "1"),
    (
        "grep -A 1 -e none -e /etc/kubernetes/pki /etc/kubernetes/drill-test/a.yaml",
        "cp1 has /etc/kubernetes/pki",
    ),
    ("grep -c -- 1 /etc/kubernetes/drill-test/a.yaml", "1"),
    ("sed -e 's|/etc/kubernetes|it|' /etc/kubernetes/drill-test/a.yaml", "cp1 has it/pki"),
    ("KUBECONFIG=/etc/kubernetes/a sudo printenv KUBECONFIG", "ROOT/cp1/etc/kubernetes/a"),
    ("sudo ETCDCTL_KEY=/etc/kubernetes/a printenv ETCDCTL_KEY", "ROOT/cp1/etc/kubernetes/a"),
    (
        "k get nodes 2>&1 || true",
        "kubectl: this drill runs only etcd; use crictl ps, or cat /etc/kubernetes/manifests/etcd.yaml",
    ),
    ("sudo echo /opt/a.db /opt/homebrew", "ROOT/cp1/opt/a.db /opt/homebrew"),
    (
        "sudo echo --endpoints localhost:2379 --endpoints=https://127.0.0.1:2379 127.0.0.1:2379",
        "--endpoints 127.0.0.1:1 --endpoints=https://127.0.0.1:1 127.0.0.1:2379",
    ),
    ("sudo echo --endpoints=127.0.0.1:23790", "--endpoints=127.0.0.1:23790"),
    ("ETCDCTL_ENDPOINTS='https://[127.0.0.1]:2379' etcdctl get a", "[https://127.0.0.1:1]"),
    (
        f"{ENDPOINT_VARIABLE}=127.0.0.1:2376 sudo echo --endpoints=localhost:2379",
        "--endpoints=localhost:2379",
    ),
    ("etcdctl get a", "[127.0.0.1:1]"),
    ("ETCDCTL_ENDPOINTS=own etcdctl get a", "[own]"),
    ("sudo etcdctl --endpoints=own get a", "[]"),
    ("sh -c 'sudo echo /var/log'", "ROOT/cp1/var/log"),
    ("sudo -i", "A drill needs no root: go on in this shell. For the real sudo, open another terminal."),
    ("ssh cp2 cat /etc/kubernetes/drill-test/a.yaml", "cp2 has /etc/kubernetes/pki"),
    ("ssh cp2 cat /root/etcd.yaml; ssh cp2 ls /root", "a template\netcd.yaml"),
    ("sudo echo /root/etcd.yaml; ssh cp2 sudo echo /rooted", "/root/etcd.yaml\n/rooted"),
    ("cd /etc/kubernetes/drill-test; pwd", "ROOT/cp1/etc/kubernetes/drill-test"),
    ("ssh cp2 > /dev/null; sudo echo /var/log", "ROOT/cp2/var/log"),
    ("exit; sudo echo /var/log", "Paths and commands now mean cp1.\nROOT/cp1/var/log"),
)
# What is typed, and then the node, the prompt, and whether Ctrl-D would end the shell
LOGINS = (
    ("ssh cp2", "cp2 (cp2) $ stays"),
    ("ssh cp1 exit; (exit 3) || [ $? = 3 ]", "cp2 (cp2) $ stays"),
    ("ssh cp1", "cp1 (cp1) $ stays"),
    ("logout", "cp2 (cp2) $ stays"),
    ("sudo -i", "cp2 (cp2) $ stays"),
    ("exit", "cp2 (cp2) $ stays"),
    ("exit", "cp1 $ ends"),
    ("ssh cp2", "cp2 (cp2) $ stays"),
    ('unset MINIRAFT_DRILL_NODE; . "$FUNCTIONS"', "cp1 $ ends"),
)


@pytest.mark.real_time
@pytest.mark.parametrize("shell", ["bash", pytest.param("zsh", marks=pytest.mark.programs)])
@pytest.mark.executes_tmp_path
def test_the_paths_of_a_node_lead_into_its_directory(tmp_path, shell):
    if shell == "zsh":
        require_program("zsh")
    site = Site(tmp_path.resolve() / "my [drill]", "quota", 2379, 2)
    site.private.mkdir(parents=True)
    install(site)
    for node in site.nodes:
        (directory := node.root / "etc/kubernetes/drill-test").mkdir(parents=True)
        (directory / "a.yaml").write_text(f"{node.name} has /etc/kubernetes/pki\n")
    (site.nodes[1].root / "root").mkdir()
    (site.nodes[1].root / "root/etcd.yaml").write_text("a template\n")
    (site.stand_ins / "etcdctl").write_text('#!/bin/sh\necho "[$ETCDCTL_ENDPOINTS]"\n')
    (site.stand_ins / "etcdctl").chmod(0o700)
    functions = shlex.quote(str(site.stand_ins / FUNCTIONS_FILE))
    aliases = "shopt -s expand_aliases" if shell == "bash" else ""
    script = "\n".join((aliases, "alias ls='ls -1'", f". {functions}", *(typed for typed, _ in SESSION)))
    environment = {"PATH": f"{site.stand_ins}:{os.environ['PATH']}", "MINIRAFT_DRILL": str(site.directory)}
    environment[ENDPOINT_VARIABLE] = "127.0.0.1:1"
    done = subprocess.run([shell, "-eu"], input=script, env=environment, capture_output=True, text=True)
    assert done.stderr == ""
    assert done.stdout.replace(str(site.directory), "ROOT").splitlines() == [
        line for _, printed in SESSION for line in printed.splitlines()
    ]


@pytest.mark.real_time
@pytest.mark.parametrize("shell", ["bash", pytest.param("zsh", marks=pytest.mark.programs)])
def test_exit_returns_from_a_node_before_it_ends_the_shell(tmp_path, shell):
    if shell == "zsh":
        require_program("zsh")
    site = Site(tmp_path.resolve(), "quota", 2379, 2)
    site.private.mkdir(parents=True)
    install(site)
    for node in site.nodes:
        (node.root / "etc").mkdir(parents=True, exist_ok=True)
    show = 'eof=ends; if [[ -o ignoreeof ]]; then eof=stays; fi; echo "${MINIRAFT_DRILL_NODE-cp1} $PS1$eof"'
    steps = (f"{{ {typed}; }} > /dev/null; {show}" for typed, _ in LOGINS)
    script = "\n".join(("PS1='$ '", '. "$FUNCTIONS"', *steps, "exit 7", "echo still here"))
    environment = {"PATH": os.environ["PATH"], "MINIRAFT_DRILL": str(site.directory)}
    environment["FUNCTIONS"] = str(site.stand_ins / FUNCTIONS_FILE)
    done = subprocess.run([shell, "-eu"], input=script, env=environment, capture_output=True, text=True)
    assert done.stdout.splitlines() == [shown for _, shown in LOGINS]
    assert (done.returncode, done.stderr) == (7, "")
