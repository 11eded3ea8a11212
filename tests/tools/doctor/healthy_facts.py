"""The facts of a healthy cluster, for a test to change."""

from miniraft.client import messages as pb
from miniraft.tools.doctor.facts import Answering, Facts, Look
from miniraft.tools.doctor.metrics import Metrics

HOUR, DAY = 3600, 86_400
NOW = 1000 * DAY


def look(number, metrics="", uptime_seconds=30 * DAY, revision=100, **status):
    usual = {"leader": 1, "raftIndex": 50, "raftAppliedIndex": 50, "version": "3.6.1", "dbSizeQuota": 2 << 30}
    header = pb.ResponseHeader(member_id=number, revision=revision)
    text = f"process_start_time_seconds {NOW - uptime_seconds:e}\n{metrics}"
    return Look(pb.StatusResponse(header=header, **usual | status), Metrics(text))


def member(number, before=None, now="", **more):
    first = look(number, now if before is None else before, **more)
    return Answering(f"http://n{number}:2379", f"n{number}", first, look(number, now, **more))


def cluster(*answering, count=3, **more):
    given = {given_member.id: given_member for given_member in answering}
    listed = [pb.Member(ID=n, name=f"n{n}", peerURLs=[f"http://n{n}:2380"]) for n in range(1, count + 1)]
    return Facts(
        NOW, members=listed, answering=[given.get(entry.ID) or member(entry.ID) for entry in listed], **more
    )
