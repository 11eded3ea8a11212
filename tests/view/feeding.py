"""Feeds the view's model with the events of a cluster."""

from miniraft.pb import observer_pb2 as pb
from miniraft.view.model.model import Model

START_MS = 1_767_323_040_000


def listed(*numbers, **fields):
    return [
        pb.Member(id=number, **{"name": f"n{number}", "client_urls": [f"http://n{number}:2379"]} | fields)
        for number in numbers
    ]


def event(at_ms, term, **what):
    return pb.Event(uptime_us=round(at_ms * 1000), term=term, **what)


class Viewer:
    """Feeds a model. Unless told otherwise, n1 leads three members that started with the viewer."""

    def __init__(self):
        self.model, self.ms = Model(), 0
        self.usual = {"cluster_id": 7, "start_id": 1, "term": 2, "leader": 1, "members": listed(1, 2, 3)}
        self.usual |= {"applied_index": 5, "commit_index": 5, "last_index": 5, "revision": 1}

    def hears(self, *numbers, events=(), is_first=False, **fields):
        for number in numbers:
            values = {"uptime_us": round(self.ms * 1000), "name": f"n{number}"} | self.usual | fields
            values.setdefault("role", pb.LEADER if values["leader"] == number else pb.FOLLOWER)
            response = pb.ObserveResponse(state=pb.State(member_id=number, **values), events=events)
            self.model.observed(response, START_MS + self.ms, is_first=is_first)

    def waits(self, duration_ms=500):
        for _ in range(duration_ms // 50):
            self.model.advance(START_MS + self.ms)
            self.ms += 50
        return self.model.view()

    def loses(self, *numbers):
        for number in numbers:
            self.model.silent(f"n{number}", START_MS + self.ms)

    def said(self, kind):
        return [f"{event.member} {event.text}".strip() for event in self.waits().events if event.kind == kind]

    def records(self, kind, member=None):
        self.waits()
        return [
            record
            for record in self.model.history.all()
            if (record["kind"], record.get("member")) == (kind, member)
        ]


def election(at_ms):
    """Returns n2's and n3's events in an election of n2, a millisecond apart."""
    own, of_n3 = (
        {"voter": voter, "granted": True, "granted_count": voter - 1, "quorum": 2} for voter in (2, 3)
    )
    steps = [
        (2, {"election_started": {"pre_vote": True, "silence_ms": 1200, "reason": "timeout"}}),
        (3, {"vote_cast": {"candidate": 2, "granted": True, "pre_vote": True}}),
        (2, {"vote_received": of_n3 | {"pre_vote": True}}),
        (2, {"election_started": {"reason": "timeout"}}),
        (2, {"vote_received": own}),
        (3, {"vote_cast": {"candidate": 2, "granted": True}}),
        (2, {"vote_received": of_n3}),
        (2, {"leader_elected": {}}),
        (3, {"leader_changed": {"leader": 2, "previous_leader": 1}}),
    ]
    return {
        number: [event(at_ms + place, 3, **what) for place, (who, what) in enumerate(steps) if who == number]
        for number in (2, 3)
    }
