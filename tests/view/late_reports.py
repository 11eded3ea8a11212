"""A random cluster whose reports reach the model late, twice and out of order, and then as they should."""

import random

from miniraft.pb import observer_pb2 as pb
from miniraft.view.model.model import Model

START_MS = 1_767_323_040_000
_TICK_MS = 50


class Disturbed:
    """One run. With an even seed the viewer runs the processes, as `miniraft cluster` does."""

    def __init__(self, seed):
        self.chance, self.model, self.runs_them = random.Random(seed), Model(), seed % 2 == 0
        self.ms, self.clock_offset_ms = 10_000, START_MS
        self.term, self.leader, self.index = 2, 1, 5
        self.started_ms, self.events, self.late = {}, {}, []
        for number in (1, 2, 3, 4):
            if self.runs_them:
                self.model.expect(f"n{number}", f"http://n{number}:2379")
            self.start(number)
        for _ in range(self.chance.randrange(5, 40)):
            self.tick(is_disturbed=True)
        while self.late:
            self.tick(is_disturbed=False)
        for _ in range(12):
            self.tick(is_disturbed=False)

    @property
    def now_ms(self):
        return self.ms + self.clock_offset_ms

    def truth(self):
        """By name: whether it answers, and its role, term, leader and applied index."""
        roles = {number: "leader" if number == self.leader else "follower" for number in self.started_ms}
        return {f"n{n}": [True, role, self.term, f"n{self.leader}", self.index] for n, role in roles.items()}

    def start(self, number):
        self.started_ms[number], self.events[number] = self.ms, []
        if self.runs_them:
            self.model.process(f"n{number}", "running", self.ms, self.now_ms, self.now_ms)

    def change(self):
        chance = self.chance
        number, what = chance.choice(list(self.started_ms)), chance.randrange(12)
        if what == 0:
            self.term, self.leader = self.term + 1, number
            for other, started_ms in self.started_ms.items():
                step = {"leader_elected": {}} if other == number else {"leader_changed": {"leader": number}}
                self.events[other].append(
                    pb.Event(uptime_us=(self.ms - started_ms) * 1000, term=self.term, **step)
                )
        elif what == 1:
            self.index += 1
        elif what == 2:
            self.start(number)
        elif what == 3 and number == 4 != self.leader:
            del self.started_ms[4]
            self.index += 1
            self.model.forget("n4")
        elif what == 4:
            self.model.silent(f"n{number}", self.now_ms)
        elif what == 5:
            self.model.refused(f"n{number}", "no login", self.now_ms)
        elif what == 6 and chance.random() < 0.2:  # the viewer's clock is set
            self.clock_offset_ms += chance.choice((-600_000, -1000, 1000, 600_000))

    def report(self, number):
        state = pb.State(
            cluster_id=7,
            member_id=number,
            start_id=self.started_ms[number],
            uptime_us=(self.ms - self.started_ms[number]) * 1000,
            role=pb.LEADER if number == self.leader else pb.FOLLOWER,
            term=self.term,
            leader=self.leader,
            **dict.fromkeys(("applied_index", "commit_index", "last_index"), self.index),
            members=[
                pb.Member(id=n, name=f"n{n}", client_urls=[f"http://n{n}:2379"]) for n in self.started_ms
            ],
        )
        events, self.events[number] = self.events[number], []
        return pb.ObserveResponse(state=state, events=events)

    def tick(self, is_disturbed):
        self.ms += _TICK_MS
        if is_disturbed:
            self.change()
            for report in map(self.report, self.started_ms):
                for _ in range(self.chance.choice((0, 1, 1, 2))):
                    self.late.append((self.ms + self.chance.choice((0, 0, 100, 300, 1000)), report))
        due = [report for at_ms, report in self.late if at_ms <= self.ms]
        self.late = [report for report in self.late if report[0] > self.ms]
        self.chance.shuffle(due)
        if not (is_disturbed or due or self.late):
            due = map(self.report, self.started_ms)
        for report in due:
            self.model.observed(report, self.now_ms)
        self.model.advance(self.now_ms)
