"""A learner at a drill's terminal."""

import contextlib
import os
import re
import subprocess
import sys

from click.testing import CliRunner

from miniraft.learn.lab.drills import control
from miniraft.learn.lab.drills.command import command
from miniraft.learn.lab.drills.session import opened
from miniraft.learn.lab.drills.site import load
from tests.support.free_ports import free_ports

TIMEOUT_SECONDS = 500
MANIFEST = "cp1/etc/kubernetes/manifests/etcd.yaml"
IS_MATRIX = bool(os.environ.get("MINIRAFT_DRILL_MATRIX"))  # set by `make test-drills`
# zsh takes `#` and `!` as when they are pasted only if it is interactive, and reads the commands as input.
_ZSH = ["zsh", "-f", "-e", "-i", "+Z", "+m", "+o", "promptcr", "+o", "promptsp", "-s"]
_MAX_PORTS = 20
_NO_PROMPTS = {"PS1": "", "PS2": "", "PROMPT_EOL_MARK": ""}
_TOO_BUSY = re.compile(r"no answer|deadline exceeded|timed out")


def run_drill(*words, **options):
    """Runs `miniraft drill` as a process."""
    program = [sys.executable, "-m", "miniraft", "drill", *map(str, words)]
    return subprocess.run(program, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, **options)


@contextlib.contextmanager
def started(name, tmp_path, tools=None, cause=None):
    """Starts a drill and yields its Learner. `tools`: a directory with the real etcdctl and etcdutl."""
    directory = tmp_path.resolve() / "my drill"
    try:
        flags = ["--data-dir", directory, "--base-port", free_ports(_MAX_PORTS)[0]]
        done = run_drill("start", name, *flags, *(["--cause", cause] if cause else []))
        assert done.returncode == 0, done.stderr
        assert not cause or cause not in done.stdout.replace(str(directory), "") + done.stderr
        yield Learner(directory, tools)
    finally:
        control.stop_kubelet(directory)


class Learner:
    """Types in the drill's directory. `drill` runs in this process, which saves half a second each time."""

    def __init__(self, directory, tools):
        self.directory = directory
        self.site = load(directory)
        self.nodes = {node.name: node for node in self.site.nodes}
        self._path = os.pathsep.join(map(str, (tools or self.site.tools, os.environ["PATH"])))

    def drill(self, *words, code=0):
        done = CliRunner().invoke(
            command, [*words, "--data-dir", str(self.directory)], catch_exceptions=False
        )
        assert done.exit_code == code, done.output
        return done.output

    def solved(self):
        assert "Solved." in self.drill("check")

    def told(self, *texts):
        """Expects that the check fails, and says this."""
        said = self.drill("check", code=1).partition("Not solved.")[2]
        assert [text for text in texts if text not in said] == [], said

    def run_what_is_advised(self, pattern):
        """Expects that the check fails, and types the command in its verdict that matches `pattern`."""
        said = self.drill("check", code=1).partition("Not solved.")[2]
        advised = re.search(pattern, said)
        assert advised, said
        self.shell(advised[0])

    def set_the_advised_host_path(self):
        """Expects that the check names a hostPath for etcd's data, and writes it into the manifest."""
        said = self.drill("check", code=1)
        advised = re.search("hostPath .*: set it to (.*)", said)
        assert advised, said
        manifest = self.directory / MANIFEST
        before, label, rest = manifest.read_text().rpartition(" path: ")
        manifest.write_text(before + label + advised[1] + rest[rest.index("\n") :])

    def told_only(self, symptom, changed=""):
        """Expects that the check fails, and says nothing but this and which file the learner has changed."""
        own = changed and f" Your changes to {changed} have not removed the cause."
        said = self.drill("check", code=1)
        assert said.endswith(f"Not solved.\n{symptom}{own}\nFor a hint: miniraft drill hint\n"), said
        assert not re.search("scheduler|controller", said.partition("Not solved.")[0]), said

    def shell(self, script, *, refused=""):
        """Runs a script. `refused`: a pattern for the output with which it must fail."""
        typed = f"{self.drill('env')}{script}\n"
        for _ in range(5):
            done = subprocess.run(
                _ZSH if IS_MATRIX else ["bash", "-e", "-c", typed],
                input=typed if IS_MATRIX else "",
                cwd=self.directory,
                env=os.environ | {"PATH": self._path, "ETCDCTL_COMMAND_TIMEOUT": "120s"} | _NO_PROMPTS,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                timeout=TIMEOUT_SECONDS,
            )
            if refused or not (done.returncode and _TOO_BUSY.search(done.stdout)):
                break
        assert bool(done.returncode) == bool(refused), done.stdout
        assert re.search(refused, done.stdout), done.stdout
        return done.stdout

    def etcdctl(self, words, node="cp1", *, until_done=False):
        pki = f"{node}/etc/kubernetes/pki/etcd"
        line = (
            f"etcdctl --endpoints={self.nodes[node].client_url} --cacert={pki}/ca.crt "
            f"--cert={pki}/healthcheck-client.crt --key={pki}/healthcheck-client.key {words}"
        )
        return self.shell(f"until {line}; do sleep 1; done" if until_done else line)

    def member_id(self, name):
        return re.search(rf"^(\w+), started, {name},", self.etcdctl("member list"), re.MULTILINE)[1]

    def follow_the_solution(self):
        solution = self.drill("solution")
        assert not re.search(r"(^|\s)#|(?<!\$)!", solution), "zsh would not take this as pasted"
        self.shell(solution)

    def apply_cause(self, name, cause):
        """Turns a solved drill into another that begins with the same cluster, which saves its start."""
        self.site.drill, self.site.cause = name, cause
        with opened(self.site, str) as drill:
            drill.apply_cause()
        self.site.save()

    @contextlib.contextmanager
    def edited(self, *changes, file=MANIFEST):
        """Replaces texts in a file, given as pairs, for a while."""
        path = self.directory / file
        original = text = path.read_text()
        for old, new in changes:
            assert old in text
            text = text.replace(old, new)
        path.write_text(text)
        yield
        path.write_text(original)
        control.ask(self.site)

    def container(self, name="cp1"):
        return control.ask(self.site)[name]
