"""An operator who runs member processes, and follows the remedies in their logs and in recovery.md."""

import json
import re
import shlex
import shutil
import subprocess
import sys
from typing import ClassVar

from miniraft.common.loss import without_destructive_advice
from miniraft.pb.rpc_pb2 import PutRequest, PutResponse
from tests.documentation.pages import procedure
from tests.support.etcdctl import run_ours
from tests.support.member_processes import initial_cluster
from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import MINIRAFT
from tests.support.waiting import retry_until, until

_REPLACEMENT, _QUORUM_LOSS = "Replace a member", "Recover from quorum loss"
_TOO_EARLY = re.compile("etcdserver: (unhealthy cluster|can only promote a learner member which is in sync)")


class Operator:
    """Runs a cluster, and remembers what it has acknowledged."""

    def __init__(self, processes, *flags):
        self.directory = processes.directory
        self.members = [processes.new(f"n{number}") for number in (1, 2, 3)]
        self.flags = flags  # that every member has
        self.newest = self.members[0]  # the member with the newest data, if a text asks for it
        self.written = set()
        self.stopped_at = 0  # the end of the log that was last copied

    def start(self, *members):
        for member in members or self.members:
            member.start(initial_cluster(*self.members), "new", *self.flags)

    def write(self, member):
        key = b"key%d" % len(self.written)
        retry_until(lambda: member.call("KV/Put", PutRequest(key=key), PutResponse), "a write")
        self.written.add(key)

    def check_health(self):
        if "--self-heal" in self.flags:  # self-healing members refuse writes until they are promoted
            for member in self.members:
                retry_until(lambda asked=member: not asked.status().isLearner, self.log_ends)
        for member in self.members:
            self.write(member)
        for member in self.members:
            assert retry_until(member.keys, "a read").keys() == self.written
            listed = {listed.name: list(listed.peerURLs) for listed in member.members()}
            assert listed == {member.name: [member.peer_url] for member in self.members}
            assert not any(listed.isLearner for listed in member.members())
            assert "Traceback" not in member.log()

    def log_ends(self):
        return "\n".join(f"{member.name}: {member.log()[-1500:]}" for member in self.members)

    def stop(self, *members):
        running = list(filter(is_running, members or self.members))
        for member in running:
            member.process.terminate()
        for member in running:
            member.process.wait(PATIENCE_SECONDS)
            member.kill()

    def etcdctl(self, contact, *words):
        """Runs a command. Only the refusal of a change of members that comes too early is waited out."""
        command = [sys.executable, "-m", "etcdctl_py", f"--endpoints={contact.client}", *words]
        command.append(f"--command-timeout={PATIENCE_SECONDS:g}s")
        retry_until(contact.status, f"{contact.name} serves")

        def unless_too_early():
            done = subprocess.run(command, capture_output=True, text=True, cwd=self.directory)
            return None if _TOO_EARLY.search(done.stderr) else done

        done = until(unless_too_early, "the members have been connected for long enough")
        assert done.returncode == 0, f"{words}: {done.stderr}"
        return done.stdout

    def restore(self, *members):
        for member in members:
            shutil.rmtree(member.data)
            flags = [f"--name={member.name}", f"--data-dir={member.data}"]
            flags += [f"--initial-cluster={initial_cluster(*self.members)}"]
            flags += [f"--initial-advertise-peer-urls={member.peer_url}"]
            command = [
                sys.executable,
                "-m",
                "miniraft.tools.migrate.etcdutl",
                "snapshot",
                "restore",
                "s.db",
                *flags,
            ]
            subprocess.run(command, check=True, capture_output=True, cwd=self.directory)

    def add(self, member, contact):
        """Adds a member as after a loss of quorum, starts it on an empty directory, and promotes it."""
        self.follow_page(_QUORUM_LOSS, "member list", member, contact)
        self.join(member, self.follow_page(_REPLACEMENT, "member add", member, contact), contact)

    def replace(self, member, contact, member_id):
        """Removes a stopped member, adds it again on an empty directory, and promotes it."""
        for words in ("get any-key", "member list", "member remove"):
            self.follow_page(_REPLACEMENT, words, member, contact, member_id)
        self.join(member, self.follow_page(_REPLACEMENT, "member add", member, contact), contact)

    def rescue(self, member):
        """Returns what `miniraft rescue` reports of a stopped member."""
        return subprocess.run([*MINIRAFT, "rescue", member.data], capture_output=True, text=True).stdout

    def leave_other_cluster(self, strays, kept):
        """Follows "Fix a cluster ID mismatch" in members.md, to keep the cluster of the member `kept`."""
        self.stop(*strays)
        for stray in strays:
            shutil.rmtree(stray.data)
            listed = {entry.name: entry for entry in retry_until(kept.members, "the member list")}
            entry = listed.get(stray.name)
            if entry is None:
                self.add(stray, kept)
            elif entry.clientURLs:
                self.replace(stray, kept, f"{entry.ID:x}")
            else:
                self.etcdctl(kept, "member", "update", f"{entry.ID:x}", f"--peer-urls={stray.peer_url}")
                stray.start(initial_cluster(*self.members), "existing")
            self.write(stray)

    def follow_page(self, heading, words, member, contact, member_id=""):
        """Runs the command with these words in a procedure of recovery.md, and returns its output."""
        (command,) = {command for command in procedure("recovery.md", heading) if words in command}
        command = re.sub(r"\b[0-9a-f]{15,16}\b", member_id, command)
        command = command.replace("n2", member.name).replace("https://10.0.0.2:2380", member.peer_url)
        return self.etcdctl(contact, *shlex.split(command)[1:])

    def join(self, member, printed, contact):
        """Starts a member as `member add` has printed, and promotes it."""
        self.write(contact)  # the cluster does not depend on its start
        shutil.rmtree(member.data, ignore_errors=True)
        member.start(re.search(r'ETCD_INITIAL_CLUSTER="(.*)"', printed)[1], "existing")
        self.promote(member, contact)

    def promote(self, member, contact):
        member_id = retry_until(member.status, f"{member.name} serves").header.member_id
        self.follow_page(_REPLACEMENT, "member promote", member, contact, f"{member_id:x}")
        until(lambda: not member.status().isLearner, f"{member.name} to apply its promotion")

    def follow(self, reader, advice):
        """Does what the advice in the log of `reader` says, in its order and nothing else."""
        Following(self, reader).follow(advice)


class Following:
    """Carries out a text: each phrase in `STEPS` is one action. `subject` is the member that "it" means."""

    def __init__(self, operator, subject):
        self.operator = operator
        self.reader = self.subject = subject
        self.printed = ""  # by `member add`
        self.is_reader_the_endpoint = False

    def follow(self, text):
        found = [
            (match, step)
            for phrase, step in self.STEPS.items()
            for match in re.finditer(phrase, text, re.IGNORECASE)
        ]
        assert found, f"nothing to do in: {text}"
        end = 0
        for match, step in sorted(found, key=lambda pair: pair[0].start()):
            if match.start() >= end:
                step(self, *match.groups())
                end = match.end()

    def others(self):
        return [member for member in self.operator.members if member is not self.reader]

    def contact(self):
        """Returns a member that is up, if possible not the one that the text is about."""
        if self.is_reader_the_endpoint:
            return self.reader
        return max(filter(is_running, self.operator.members), key=lambda member: member is not self.subject)

    def use_reader(self):
        self.is_reader_the_endpoint = True

    def run(self, command):
        subject, contact = self.subject, self.contact()
        known = {"NAME": subject.name, "URL": subject.peer_url}
        command = command.replace("MEMBER_ID", "ID")
        if re.search(r"\bID\b", command):
            listed = retry_until(contact.members, "the member list")
            known["ID"] = next(f"{member.ID:x}" for member in listed if member.name == subject.name)
        if "NEW_ID" in command:
            known["NEW_ID"] = re.search(r"Member +(\w+) added", self.printed)[1]
            retry_until(subject.status, f"{subject.name} to catch up")
        words = shlex.split(re.sub(r"\b[A-Z_]{2,}\b", lambda word: known[word[0]], command))
        output = self.operator.etcdctl(contact, *words)
        if words[1] == "add":
            self.printed = output
            self.operator.write(contact)  # the cluster does not depend on its start
        elif words[1] == "promote":
            until(lambda: not subject.status().isLearner, f"{subject.name} to apply its promotion")

    def check_is_gone(self, member_id, command):
        contact = self.contact()
        retry_until(contact.members, "the member list")
        answers = run_ours(f"--endpoints={contact.client}", *command.split()).out.decode()
        assert contact.client in answers
        assert member_id not in answers

    def leave_other_cluster(self):
        self.operator.leave_other_cluster([self.subject], self.contact())

    def move_away(self):
        self.operator.stop(self.subject)
        shutil.rmtree(self.subject.data, ignore_errors=True)

    def start_as_printed(self):
        self.move_away()
        self.subject.start(re.search(r'ETCD_INITIAL_CLUSTER="(.*)"', self.printed)[1], "existing")

    def start_as_existing(self):
        self.move_away()
        self.subject.start(initial_cluster(*self.operator.members), "existing")

    def start_empty(self):
        self.move_away()
        self.operator.start(self.subject)

    def start_as_usual(self):
        self.operator.start(self.subject)

    def start_missing(self):
        self.operator.start(*(member for member in self.others() if not is_running(member)))

    def stop_all(self):
        self.operator.stop()

    def move_others_away(self):
        for member in self.others():
            shutil.rmtree(member.data, ignore_errors=True)

    def choose(self, which):
        if which != "this member":
            self.reader = self.subject = self.operator.newest

    def force_by_flag(self):
        self.reader.start(initial_cluster(*self.operator.members), "new", "--force-new-cluster")
        self.operator.write(self.reader)
        self.operator.stop(self.reader)
        self.operator.start(self.reader)

    def force_by_file(self):
        (self.reader.data / "force-new-cluster").touch()
        self.operator.start(self.reader)

    def force_as_the_page_says(self):
        self.stop_all()
        self.move_others_away()
        if "--self-heal" in self.operator.flags:
            self.force_by_file()
            self.empty_others()
            return
        self.force_by_flag()
        for member in self.others():
            self.operator.add(member, self.reader)

    def empty_others(self):
        for member in self.others():
            self.subject = member
            self.start_empty()

    def for_each_other(self, text):
        self.use_reader()
        example = self.others()[0]
        for member in self.others():
            self.subject = member
            self.follow(text.replace(f"add {example.name} ", "add NAME ").replace(example.peer_url, "URL"))

    def start_all_empty(self):
        self.operator.written.clear()
        for member in self.operator.members:
            shutil.rmtree(member.data)
        self.operator.start()

    def list_new_urls(self):
        self.operator.stop(self.reader)
        self.operator.start(self.reader)

    STEPS: ClassVar = {
        r"etcdctl(?:-py)? (member [^'`;]*)": run,
        r"move (?:it|this data directory|its data directory and any --wal-dir) away": move_away,
        r"start it with --initial-cluster-state=existing and the printed --initial-cluster; its data "
        r"directory and any --wal-dir must be empty": start_as_printed,
        r"start it with an empty data directory, --initial-cluster-state=existing and all": start_as_existing,
        r"start it with an empty data directory, and it joins by itself": start_empty,
        r"move its data directory away .* start it with the same two flags": start_empty,
        r"check whether (\w+) still answers: `etcdctl-py (.*?)`": check_is_gone,
        r"see docs/operating/members.md#fix-a-cluster-id-mismatch": leave_other_cluster,
        r"omit the flag|the next start is a normal one": start_as_usual,
        r"start the missing members": start_missing,
        r"stop all members": stop_all,
        r"force a new cluster from (this member|the member with the newest data)": choose,
        r"see docs/operating/recovery.md#recover-from-quorum-loss": force_as_the_page_says,
        r"move the others' directories away": move_others_away,
        r"start the survivor once with --force-new-cluster, and when it serves, restart it": force_by_flag,
        r"create the file force-new-cluster in the survivor's data directory, and start it": force_by_file,
        r"start each other member with an empty data directory": empty_others,
        r"add each other member in turn as a learner: (.*)": for_each_other,
        r"use it as the endpoint": use_reader,
        r"list their new URLs in --initial-cluster": list_new_urls,
        r"move their data directories away, and start them again": start_all_empty,
    }


def is_running(member):
    return member.process is not None and member.process.poll() is None


def part_of(advice, start="", end=None):
    """Returns the alternative of an advice that begins with `start`, up to `end`."""
    assert start in advice, advice
    part = advice[advice.index(start) :]
    return part if end is None else part[: part.index(end)]


def back_up(member):
    shutil.copytree(member.data, f"{member.data}.copy")


def roll_back(member):
    shutil.rmtree(member.data)
    shutil.move(f"{member.data}.copy", member.data)


def last_words(member, exit_code=1):
    """Waits until a member has given up; returns its reason and its remedy."""
    assert member.process.wait(PATIENCE_SECONDS) == exit_code, member.log()[-2000:]
    member.kill()
    last = json.loads(member.log().splitlines()[-1])
    assert without_destructive_advice(last["error"]) == last["error"]
    return f"{last['error']}; {last['fix']}"


def fix_in_log(member, text):
    """Waits for a line with `text` and a remedy, since the member's last start; returns the remedy."""

    def find():
        lines = member.log_since_start().splitlines(keepends=True)
        found = [json.loads(line) for line in lines if text in line and line.endswith("}\n")]
        return next((line["fix"] for line in found if "fix" in line), None)

    return until(find, lambda: f"{text}: {member.log()[-3000:]}")
