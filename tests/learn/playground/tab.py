"""The playground without a browser. Only the tests advance time, so they are deterministic."""

import itertools
import json

from miniraft.learn.playground.page import Page

START_MS = 1_800_000_000_000.0


class Tab:
    """A fake of the web UI's JavaScript side. `frames_ms` are the times between its frames, repeated."""

    def __init__(self, *, seed=1, members=3, link="", frames_ms=(50,)):
        self.clock_ms = START_MS
        self.records, self.answers, self.notices, self.actions, self.printed = [], {}, [], [], ""
        self.writer, self.time = {}, {}
        self.while_waiting = []  # actions of the web UI while etcdctl runs, one in each frame
        self._frames_ms = itertools.cycle(frames_ms)
        self._numbers = itertools.count(1)
        self.page = Page(self._receive, self.clock_ms, START_MS, seed, link)
        if members != 3:
            self.ask("/new", members=members, seed=seed)
        self.frame()

    def _receive(self, text):
        message = json.loads(text)
        match message["type"]:
            case "answer":
                self.answers[message["number"]] = message["answer"]
            case "printed":
                self.printed += message["text"]
            case "notice":
                assert "failed" not in message["text"] or self.may_fail, message["text"]
                self.notices.append(message["text"])
            case "time":
                self.time = message
            case "actions":
                self.actions = [action["words"] for action in message["actions"]]
            case kind:
                if kind == "hello":
                    self.records, self.printed = [], ""
                self.writer = message["writer"]
                self.records += message["records"]

    may_fail = False

    def frame(self):
        if self.while_waiting and self.page.run.prompt.is_running:
            self.while_waiting.pop(0)()
        self.clock_ms += next(self._frames_ms)
        self.page.advance(self.clock_ms)

    def advance(self, duration_ms):
        until_ms = self.clock_ms + duration_ms
        while self.clock_ms < until_ms:
            self.frame()

    def until(self, condition):
        for _ in range(5000):
            if found := condition():
                return found
            self.frame()
        raise AssertionError("timed out waiting for the condition")

    def send(self, path, **body):
        number = next(self._numbers)
        self.page.receive(number, path, json.dumps(body))
        return number

    def ask(self, path, **body):
        """Sends a request and runs frames until it is answered."""
        number = self.send(path, **body)
        return self.until(lambda: self.answers.get(number))

    def must(self, path, **body):
        answer = self.ask(path, **body)
        assert answer["ok"], answer
        return answer

    def do(self, command, member):
        return self.must("/member", command=command, member=member)["message"]

    def put(self, value, member="any"):
        return self.ask("/key", operation="put", key="k", value=value, member=member)

    def get(self, member="any", *, serializable=False):
        return self.ask("/key", operation="get", key="k", member=member, serializable=serializable)

    def etcdctl(self, line):
        self.printed = ""
        code = self.ask("/etcdctl", line=line)["code"]
        return code, self.printed.removeprefix(f"$ {line}\n")

    def seek(self, time_us):
        self.must("/seek", timeUs=time_us)
        self.until(lambda: self.time["nowUs"] == time_us and self.time["goalUs"] is None)

    def of_kind(self, *kinds):
        return [record for record in self.records if record["kind"] in kinds]

    def last(self, kind, member=None):
        records = (record for record in reversed(self.records) if record["kind"] == kind)
        return next((record for record in records if record.get("member") == member), None)

    def names(self):
        """The voters, according to the latest records."""
        listed = self.last("membership")
        return [member["name"] for member in listed["members"] if not member["learner"]] if listed else []

    def others(self, *names):
        return [name for name in self.names() if name not in names]

    def leader(self, other_than=""):
        """Waits until the latest records show a leader, and returns its name."""

        def leads(name):
            process, answer = self.last("process", name), self.last("answer", name)
            is_running = process["state"] == "running" and answer and answer["time"] >= process["started"]
            return is_running and answer["answer"] and answer["answer"]["leads"]

        name = self.until(lambda: next(filter(leads, self.others(other_than)), ""))
        self.advance(200)
        return name

    def events(self):
        return [event["text"] for event in self.of_kind("event")]
