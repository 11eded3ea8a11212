"""Generates a cluster's past, its failure and its operator, who then pastes what `miniraft rescue` prints.

A careful operator keeps a majority that lives. A hasty one always stops every member and restores. A run
fails unless the cluster serves in the end, with all that an undamaged voter held, and with every acknowledged
write or a report that says that some may be missing.
"""

import contextlib
import json
import re
import shutil
import subprocess
import tempfile
import time
import traceback
from collections import Counter
from pathlib import Path
from random import Random

import grpc

from miniraft.pb import rpc_pb2 as pb
from miniraft.storage.log.recovery import end_of_nonzero
from miniraft.tools.rescue import RescueError
from tests.support.etcdctl import run_ours
from tests.support.member_processes import Processes, initial_cluster, wait_for_leader
from tests.support.waiting import retry_until
from tests.tools.migrate.in_place.etcds import Session, start_etcd
from tests.tools.rescue.ageing import database_of
from tests.tools.rescue.damage import PAGE, overwrite
from tests.tools.rescue.operating import copy, lacks_only_other_logs, objection, paste, rescued, steps_of

_EVENTS = ("add_learner", "add_voter", "promote", "remove", "strand_a_leader", "stop_one", "compact")
_HARMS = (
    "lost volume",
    "lost volume",
    "zeros in db",
    "missing db",
    "hole in log",
    "hole in log",
    "missing log",
)
_NO_KEY = "No key was ever written"
_COMMIT_SECONDS = 0.15  # etcd commits its database every 100 ms
_START_SECONDS = 1.0  # that a supervisor gives a damaged member


class Incident:
    """A cluster of the real etcd, and what is true of it."""

    def __init__(self, processes, system, random):
        self.processes, self.system, self.random = processes, system, random
        self.voters = [processes.new(f"n{number}") for number in range(random.choice([1, 2, 3, 3, 3, 3]))]
        self.learners, self.removed, self.unstarted, self.victims = [], [], [], []
        self.ids, self.held, self.acknowledged, self.story = {}, {}, set(), [f"{len(self.voters)} voters"]
        self._joined = dict.fromkeys(self.voters, (initial_cluster(*self.voters), "new"))
        self._flags = ["--strict-reconfig-check=false", f"--snapshot-count={random.choice([15, 100_000])}"]
        self._flags += ["--experimental-snapshot-catchup-entries=5"] * (system == "3.5")
        for member in self.voters:
            self.start(member)
        self.write()
        self.ids = {member: member.status().header.member_id for member in self.voters}

    def start(self, member, cluster=None):
        self._joined[member] = (cluster, "existing") if cluster else self._joined[member]
        cluster, state = self._joined[member]
        start_etcd(member, self.system, cluster, *self._flags, state=state)

    def stop(self, member):
        if member.process:
            with contextlib.suppress(grpc.RpcError, AssertionError):  # it may have stopped by itself
                request = pb.RangeRequest(key=b"/", range_end=b"0", serializable=True)
                self.held[member] = {pair.key for pair in Session(member)("KV/Range", request, timeout=2).kvs}
        member.kill()

    @property
    def running(self):
        return [member for member in self.voters if member.process]

    def is_majority(self, members, more=0):
        return 2 * len(members) > len(self.voters) + len(self.unstarted) + more

    def ask(self, method, request):
        return Session(wait_for_leader(self.running)).soon(method, request)

    def write(self):
        session = Session(wait_for_leader(self.running))
        for _ in range(self.random.randint(3, 25)):
            key = b"/app/%d" % len(self.acknowledged)
            session.put(key, self.random.randbytes(150).hex().encode())
            self.acknowledged.add(key)

    # The past. Each returns whether it was possible ---------------------------------------------
    def _add(self, *, is_learner):
        member = self.processes.new(f"n{len(self.processes.all)}")
        request = pb.MemberAddRequest(peerURLs=[member.peer_url], isLearner=is_learner)
        self.ids[member] = self.ask("Cluster/MemberAdd", request).member.ID
        return member

    def _join(self, group):
        member = self._add(is_learner=group is self.learners)
        for witness in self.running:  # the new member asks any of them for the list
            retry_until(lambda asked=witness: self._lists(asked, member), "the addition")
        group.append(member)
        self.start(member, initial_cluster(*self.voters, *self.learners))
        return member.status()

    def _lists(self, member, other):
        listed = Session(member)("Cluster/MemberList", pb.MemberListRequest()).members
        return any(self.ids[other] == entry.ID for entry in listed)

    def add_learner(self):
        return not self.learners and self.running == self.voters and self._join(self.learners)

    def add_voter(self):
        return self.running == self.voters and len(self.voters) < 5 and self._join(self.voters)

    def promote(self):
        if self.learners:
            self.ask("Cluster/MemberPromote", pb.MemberPromoteRequest(ID=self.ids[self.learners[0]]))
            self.voters.append(self.learners.pop())
            return True
        return False

    def remove(self):
        leader = wait_for_leader(self.running)
        member = self.random.choice(self.voters)
        if member is leader or not self.is_majority(
            [other for other in self.running if other is not member], -1
        ):
            return False
        self.ask("Cluster/MemberRemove", pb.MemberRemoveRequest(ID=self.ids[member]))
        self.voters.remove(member)
        self.removed.append(member)
        member.kill()
        return True

    def strand_a_leader(self):
        """It is left with entries that nobody else has, and the others go on."""
        leader = wait_for_leader(self.running)
        others = [member for member in self.running if member is not leader]
        if not self.is_majority(others):
            return False
        for member in others:
            self.stop(member)
        put = leader.channel.unary_unary("/etcdserverpb.KV/Put")
        requests = (pb.PutRequest(key=b"stranded %d" % n) for n in range(self.random.randint(1, 60)))
        for call in [put.future(request.SerializeToString(), timeout=0.2) for request in requests]:
            call.exception()
        self.stop(leader)
        for member in others:
            self.start(member)
        self.write()
        if self.random.random() < 0.4:
            self.start(leader)
        return True

    def stop_one(self):
        member = self.random.choice(self.running)
        if is_spare := self.is_majority(self.running[1:]):
            self.stop(member)
        return is_spare

    def compact(self):
        revision = self.ask("KV/Range", pb.RangeRequest(key=b"none")).header.revision
        return self.ask("KV/Compact", pb.CompactionRequest(revision=revision))

    def live(self):
        for name in self.random.choices(_EVENTS, k=self.random.randint(0, 4)):
            if getattr(self, name)():
                self.story.append(name)
                self.write()
        if self.random.random() < 0.15:
            self.unstarted.append(self._add(is_learner=False))
            self.story.append("a voter never starts")

    # The failure --------------------------------------------------------------------------------
    def fail(self):
        random, members = self.random, [*self.voters, *self.learners]
        time.sleep(_COMMIT_SECONDS)
        self.victims = random.sample(members, min(len(members), random.choice([0, 1, 1, 1, 2, 2, 3])))
        is_outage = random.random() < 0.5
        self.story += ["all stop"] * is_outage
        for member in members if is_outage else self.victims:
            self.stop(member)
        for member in self.victims:
            harm, restarts = random.choice(_HARMS), random.choice([0, 1, 1, 3])
            self._harm(member.data, harm)
            self.story.append(f"{member.name}: {harm}, {restarts} restarts")
            for _ in range(restarts):
                self.start(member)
                with contextlib.suppress(subprocess.TimeoutExpired):
                    member.process.wait(_START_SECONDS)
                member.kill()
        if self.is_majority(self.running):
            self.write()

    def _harm(self, data, harm):
        if harm == "lost volume":
            shutil.rmtree(data / "member")
        elif harm == "missing log":
            shutil.rmtree(data / "member" / "wal")
        elif harm == "missing db":
            database_of(data).unlink()
        elif harm == "zeros in db":
            overwrite(database_of(data), 0, bytes(2 * PAGE))
        else:
            segment = max(data.glob("member/wal/*.wal"))
            with segment.open("rb") as file:
                written = end_of_nonzero(file.read(1 << 20), 0)
            overwrite(segment, self.random.randrange(written) // 512 * 512, bytes(512))

    # The operator -------------------------------------------------------------------------------
    def rescue(self, members, *flags):
        directory = Path(tempfile.mkdtemp(dir=self.processes.directory))
        copies = [copy(member.data, directory / member.name) for member in members]
        words = [*copies, "--output", directory / "rescued.db", "--scratch-dir", directory, *flags]
        try:
            report = rescued(*words)[1]
        except RescueError as error:
            if "divergent histories" not in str(error):
                raise
            self._choose_a_history(members, copies)
            report = rescued(*words)[1]
        (directory / "report.json").write_text(json.dumps(report, indent=1))
        for member, found in zip(members, report["directories"], strict=True):
            is_ordinary = member in self.voters and member not in self.victims
            assert not (is_ordinary and found["standing"] == "voter" and found["findings"]), found
        is_intact = not set(members) & set(self.victims)
        if is_intact and any(entry["standing"] == "voter" for entry in report["directories"]):
            is_partial = not set(self.voters) <= set(members) or any(member.process for member in members)
            is_excused = is_partial and lacks_only_other_logs(report)
            assert report["verdict"] == "complete" or is_excused, "a false doubt"
        for line in (line for step in report["steps"] for line in step["commands"]):
            assert not re.match("etcdctl|miniraft doctor", line), "it would go to the default port"
            assert flags or not re.search("member remove|snapshot restore", line), line
        return report

    def _choose_a_history(self, members, copies):
        """The first member, without its log, bootstraps a cluster again. The operator gives that one up."""
        for member, copied in zip(members, copies, strict=True):
            if re.search(f"{_NO_KEY}|The log ends with entry", str(rescued(copied)[1])):
                assert member in self.victims
                self.story.append(f"gives up {member.name}")
                for data in (member.data, copied):
                    shutil.rmtree(data / "member")
                    (data / "member").mkdir()

    def keep_the_majority(self, report, able):
        for member in able:
            if not member.process:
                self.start(member)
        self.write()
        assert not steps_of(report, "restore")
        endpoints = ",".join(f"http://{member.client}" for member in able)
        lost = [*self.unstarted, *self.victims]
        additions = {}
        for member in lost:
            finding = self._advice(endpoints, "member remove", f"--lost={self.ids[member]:x}")
            removal, *addition = finding["commands"]
            self._paste_soon(removal)
            additions[member] = addition or re.findall("Then run `(.*?)`", finding["advice"])
        if set(self.learners) <= set(lost):  # etcd takes one learner at a time
            for member in lost:
                for addition in additions[member]:
                    self._rejoin(member, addition, able)
                    self._paste_soon(*self._advice(endpoints, "member promote")["commands"])
                    assert self.acknowledged <= {*retry_until(member.keys, "the new voter")}
                    able = [*able, member]
        return {*retry_until(able[0].keys, "the keys")}

    def _rejoin(self, member, addition, able):
        said = self._paste_soon(addition)
        self.ids[member] = int(re.search(r"Member +(\w+) added", said)[1], 16)
        for voter in able:
            retry_until(lambda voter=voter: self._lists(voter, member), "the addition")
        shutil.rmtree(member.data / "member", ignore_errors=True)
        self.start(member, re.search('ETCD_INITIAL_CLUSTER="(.*)"', said)[1])

    def _advice(self, endpoints, words, *flags):
        """Waits for the finding of doctor that has a command with these words."""

        def findings():
            done = run_ours(f"--endpoints={endpoints}", "doctor", "--sample=0s", "-w=json", *flags)
            return [found for found in json.loads(done.out)["findings"] if words in str(found["commands"])]

        return retry_until(findings, words)[0]

    def _paste_soon(self, line):
        """etcd refuses changes of members for a while after an election."""
        return retry_until(lambda: paste({"commands": [line]}, self.processes.directory).stdout, line)

    def _declare_all_lost(self, given):
        report = self.rescue(given, "--lost=all")
        if re.search(
            r"--initial-cluster=\S+ instead|name no members", str(report)
        ):  # the operator knows who exists
            report = self.rescue(given, "--lost=all", f"--initial-cluster={initial_cluster(*self.voters)}")
        return report

    def restore(self, given):
        """Returns the last report, and the keys that are then served."""
        members = [*self.voters, *self.learners]
        for member in self.running[:1]:
            report = self.rescue(given, "--lost=all")  # old files may not list the members that run
            assert not steps_of(report, "restore") or "is in use" in objection(report, member.data)
        for member in members:
            self.stop(member)
            (member.data / "member").mkdir(exist_ok=True)
        by_name = {member.name: member for member in self.processes.all}
        report = self._declare_all_lost(given)

        def objecting():  # an old report may name members that have been removed since
            named = [by_name[step["member"]] for step in steps_of(report, "restore")]
            if not named:
                return [member for member in members if member not in given]
            return [member for member in dict.fromkeys([*members, *named]) if objection(report, member.data)]

        while more := objecting():
            assert not set(more) <= set(given), "the check objects to a directory that was read"
            self.story.append(f"then also {[member.name for member in more]}")
            report = self._declare_all_lost(given := [*dict.fromkeys([*given, *more])])
        restored = [by_name[step["member"]] for step in steps_of(report, "restore")]
        for step, member in zip(steps_of(report, "restore"), restored, strict=True):
            done = paste(step, member.data, self.system)
            assert done.returncode == 0, done.stderr
        for member in restored:
            self.start(member)
        if not restored:
            return report, set()
        return report, {*retry_until(lambda: [restored[0].keys()], "the restored cluster")[0]}  # or none

    def recover(self):
        """Returns how it has ended."""
        stopped = [member for member in (*self.voters, *self.learners, *self.removed) if not member.process]
        if not stopped:
            self.stop((stopped := [self.random.choice([*self.learners, *self.voters[:1]])])[0])
        given = self.random.sample(stopped, self.random.choice([1, self.random.randint(1, len(stopped))]))
        able = [voter for voter in self.voters if voter not in self.victims]
        is_careful = self.random.random() < 0.5
        self.story.append(f"{'careful' if is_careful else 'hasty'} with {[member.name for member in given]}")
        report = self.rescue(given)
        if is_careful and self.is_majority(able):
            assert self.acknowledged <= self.keep_the_majority(report, able)
            return "the majority was kept"
        report, served = self.restore(given)
        for member in able:
            assert self.held.get(member, set()) <= served, f"{member.name} had more"
        if self.acknowledged <= served:
            return "restored whole"
        is_noted = re.search(_NO_KEY, str(report.get("notes")))
        assert report["verdict"] != "complete" or is_noted, "a silent loss"
        return "restored, and the loss was reported" if served else "nothing was left"


def run_incidents(system, seeds):
    totals = Counter()
    for seed in seeds:
        root, story = Path(tempfile.mkdtemp(prefix="incident-")), []
        try:
            with Processes(root) as processes:
                incident = Incident(processes, system, Random(seed))
                story = incident.story
                incident.live()
                incident.fail()
                ending = incident.recover()
        except Exception:  # noqa: BLE001 (the other seeds go on)
            print(
                f"seed {seed} FAILED: {story}; its files are in {root}\n{traceback.format_exc()}", flush=True
            )
            totals["failed"] += 1
            continue
        shutil.rmtree(root)
        print(f"seed {seed}: {', '.join(story)}: {ending}", flush=True)
        totals[ending] += 1
    return totals
